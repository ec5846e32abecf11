import { Dialog } from "../parts/Dialog";
import dialogCss from "../parts/Dialog.module.css";
import css from "./Help.module.css";
import { PAGES } from "./pages";

export function Help({ close }: { close: () => void }) {
  return (
    <Dialog title="Keyboard" close={close}>
      <table className={css.keys}>
        <tbody>
          {PAGES.map((page, i) => (
            <tr key={page.path}>
              <th scope="row">{page.name}</th>
              <td>
                <kbd>{i + 1}</kbd> or <kbd>g</kbd> <kbd>{page.letter}</kbd>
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
            <th scope="row">Read a chart at any time</th>
            <td>
              focus it, then <kbd>←</kbd> <kbd>→</kbd>
            </td>
          </tr>
          <tr>
            <th scope="row">Keep that moment, back to now</th>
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
        The address of the page keeps filters, the selected key, the time range and the moment that you click
        in a chart. Copy it to show somebody what you see.
      </p>
      <div className={dialogCss.actions}>
        <button type="button" onClick={close}>
          Close
        </button>
      </div>
    </Dialog>
  );
}
