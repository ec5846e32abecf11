import react from "@vitejs/plugin-react";
import { defineConfig } from "vite";

// Every path outside /ui/ belongs to the node's API. `npm run dev` proxies it to a running node.
const node = process.env.VELODROME_URL ?? "http://127.0.0.1:8080";

export default defineConfig({
  base: "/ui/",
  plugins: [react()],
  server: { proxy: { "^/(?!ui/)": { target: node, changeOrigin: true } } },
  build: {
    target: "es2023",
    // Otherwise lightningcss expands light-dark() into a longer form that ignores the theme switch.
    cssTarget: "esnext",
    // The content security policy allows data: URLs only for images.
    assetsInlineLimit: 0,
    modulePreload: { polyfill: false },
  },
});
