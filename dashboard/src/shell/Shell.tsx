import { Link, Outlet, useNavigate, useRouterState } from "@tanstack/react-router";
import { useEffect, useRef, useState } from "react";
import { Action } from "../components/Action";
import { switchTheme, useTheme } from "../theme";
import { timeOf, type View } from "../view";
import { Confirmation } from "./Confirmation";
import { Help } from "./Help";
import { Login, logOut } from "./Login";
import { useNode } from "./node";
import { digitOf, PAGES } from "./pages";
import css from "./Shell.module.css";
import { StatusBar } from "./StatusBar";
import { UnreachableBanner } from "./UnreachableBanner";

const THEMES = { system: "system", light: "light", dark: "dark" };

/** The time range and the pinned time carry over between pages that have charts. */
const searchFor = (path: string) => (view: View) => (["/", "/cores"].includes(path) ? timeOf(view) : {});

/** The layout around every page. */
export function Shell() {
  const [helpOpen, setHelpOpen] = useState(false);
  const { data: node, error } = useNode();
  const theme = useTheme((state) => state.theme);
  const path = useRouterState({ select: (state) => state.location.pathname });
  const name = PAGES.find((page) => page.path === path)?.name;
  useEffect(() => {
    document.title = name ? `${name} – Velodrome` : "Velodrome";
  }, [name]);
  useShortcuts(() => setHelpOpen(true));
  if (error?.status === 401) return <Login />;

  return (
    <div className={css.shell}>
      <header className={css.header}>
        <Link to="/" className={css.brand} aria-label="Velodrome, overview">
          <svg width="22" height="14" viewBox="0 0 22 14" aria-hidden="true">
            <rect x="1.5" y="1.5" width="19" height="11" rx="5.5" />
          </svg>
          <span>Velodrome</span>
        </Link>
        <nav className={css.nav} aria-label="Pages">
          {PAGES.map((page) => (
            <Link
              key={page.path}
              to={page.path}
              search={searchFor(page.path)}
              activeOptions={{ exact: true, includeSearch: false }}
            >
              {page.name}
            </Link>
          ))}
        </nav>
        {node?.needsKey && (
          <Action needs="read" kind="plain" run={logOut}>
            Log out <span className={css.user}>{node.user}</span>
          </Action>
        )}
        <button
          type="button"
          className="plain"
          onClick={switchTheme}
          aria-label={`Theme: ${THEMES[theme]}`}
          title={`Theme: ${THEMES[theme]}. Click to change.`}
        >
          <svg width="13" height="13" viewBox="0 0 14 14" aria-hidden="true">
            <circle cx="7" cy="7" r="6" fill="none" stroke="currentColor" strokeWidth="1.5" />
            <path d="M7 1a6 6 0 0 1 0 12z" fill="currentColor" />
          </svg>
        </button>
        <button type="button" className="plain" onClick={() => setHelpOpen(true)} title="Keyboard shortcuts">
          ?
        </button>
      </header>
      <main className={css.main}>
        <h1 className="visually-hidden">{name ?? "Not found"}</h1>
        <Outlet />
      </main>
      <UnreachableBanner />
      <StatusBar />
      {helpOpen && <Help close={() => setHelpOpen(false)} />}
      <Confirmation />
    </div>
  );
}

/** Number keys and `g` plus a letter open pages, `/` focuses the search field, `?` opens the help. */
function useShortcuts(openHelp: () => void) {
  const navigate = useNavigate();
  const gPressedMs = useRef(Number.NEGATIVE_INFINITY);
  useEffect(() => {
    const onKeyDown = (event: KeyboardEvent) => {
      const target = event.target as HTMLElement;
      const typing = target.closest("input:not([type=radio]), textarea, select, dialog");
      if (typing || event.ctrlKey || event.metaKey || event.altKey) return;
      const followsG = event.timeStamp - gPressedMs.current < 1000;
      const page = PAGES.find(({ letter }, i) => (followsG ? letter : digitOf(i)) === event.key);
      gPressedMs.current = event.key === "g" ? event.timeStamp : Number.NEGATIVE_INFINITY;
      if (page) navigate({ to: page.path, search: searchFor(page.path) });
      else if (event.key === "?") openHelp();
      else if (event.key === "/") document.querySelector<HTMLInputElement>("[data-search]")?.focus();
      else return;
      event.preventDefault();
    };
    document.addEventListener("keydown", onKeyDown);
    return () => document.removeEventListener("keydown", onKeyDown);
  }, [navigate, openHelp]);
}
