import { useBlocker } from "@tanstack/react-router";
import { isRestarting } from "../session";
import type { View } from "../view";
import { confirm } from "./Confirmation";

/** What decides whether an editor stays on the screen. */
function subjectOf({ pathname, search }: { pathname: string; search: View }): string {
  return JSON.stringify([pathname, search.db, search.key]);
}

/** While an edit is unsaved, asks before the user opens another key or page, or closes the tab. */
export function useUnsavedEdit(isUnsaved: boolean): void {
  useBlocker({
    disabled: !isUnsaved,
    enableBeforeUnload: () => !isRestarting(),
    shouldBlockFn: async ({ current, next }) => {
      if (subjectOf(current) === subjectOf(next)) return false;
      const prompt = { title: "Discard your edit?", text: "It has not been saved.", action: "Discard" };
      return !(await confirm(prompt));
    },
  });
}
