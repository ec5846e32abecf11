import { Dialog } from "../components/Dialog";
import dialogCss from "../components/Dialog.module.css";
import css from "./Help.module.css";
import { digitOf, PAGES } from "./pages";

export function Help({ close }: { close: () => void }) {
  return (
    <Dialog title="Keyboard shortcuts" close={close}>
      <table className={css.keys}>
        <tbody>
          {PAGES.map((page, i) => (
            <tr key={page.path}>
              <th scope="row">{page.name}</th>
              <td>
                <kbd>{digitOf(i)}</kbd> or <kbd>g</kbd> <kbd>{page.letter}</kbd>
              </td>
            </tr>
          ))}
          <tr>
            <th scope="row">Search on this page</th>
            <td>
              <kbd>/</kbd>
            </td>
          </tr>
          <tr>
            <th scope="row">Move a chart's cursor</th>
            <td>
              focus it, then <kbd>←</kbd> <kbd>→</kbd>
            </td>
          </tr>
          <tr>
            <th scope="row">Pin that time, return to live</th>
            <td>
              <kbd>Enter</kbd>, <kbd>Esc</kbd>
            </td>
          </tr>
          <tr>
            <th scope="row">This help</th>
            <td>
              <kbd>?</kbd>
            </td>
          </tr>
        </tbody>
      </table>
      <p className="dim">
        The URL stores filters, the selected key, the time range and the pinned time. Copy it to share this
        view.
      </p>
      <div className={dialogCss.actions}>
        <button type="button" onClick={close}>
          Close
        </button>
      </div>
    </Dialog>
  );
}
