import { create } from "zustand";

export type Theme = "system" | "light" | "dark";
const NEXT: Record<Theme, Theme> = { system: "light", light: "dark", dark: "system" };
const STORAGE_KEY = "velodrome-theme";
const systemIsDark = matchMedia("(prefers-color-scheme: dark)");

const stored = localStorage.getItem(STORAGE_KEY);
const initial: Theme = stored === "light" || stored === "dark" ? stored : "system";

/** `dark` is the effective scheme, from the user's choice or the system. Canvases redraw when it changes. */
export const useTheme = create<{ theme: Theme; dark: boolean }>(() => ({ theme: initial, dark: false }));

function apply(theme: Theme): void {
  document.documentElement.style.colorScheme = theme === "system" ? "light dark" : theme;
  useTheme.setState({ theme, dark: theme === "system" ? systemIsDark.matches : theme === "dark" });
}

apply(initial);
systemIsDark.addEventListener("change", () => apply(useTheme.getState().theme));

export function switchTheme(): void {
  const theme = NEXT[useTheme.getState().theme];
  localStorage.setItem(STORAGE_KEY, theme);
  apply(theme);
}

/** Resolves a colour variable of base.css, because canvases do not support CSS variables. */
export function themeColour(name: string): string {
  const probe = document.createElement("i");
  probe.style.color = `var(--${name})`;
  document.body.append(probe);
  const colour = getComputedStyle(probe).color;
  probe.remove();
  return colour;
}
