import { RouterProvider } from "@tanstack/react-router";
import { createRoot } from "react-dom/client";
import "./base.css";
import { startLive } from "./live";
import { router } from "./routes";
import { isRestarting, watchHistory } from "./session";

watchHistory();
if (!isRestarting()) {
  startLive();
  createRoot(document.getElementById("root") as HTMLElement).render(<RouterProvider router={router} />);
}
