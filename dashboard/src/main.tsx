import { RouterProvider } from "@tanstack/react-router";
import { createRoot } from "react-dom/client";
import "./base.css";
import { startLive } from "./live";
import { router } from "./routes";

// The browser may keep a page that was left, and show it again after its session has ended.
addEventListener("pageshow", ({ persisted }) => persisted && location.reload());
startLive();
createRoot(document.getElementById("root") as HTMLElement).render(<RouterProvider router={router} />);
