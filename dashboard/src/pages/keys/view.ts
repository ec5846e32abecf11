import { useView, type View } from "../../view";

/** URL state of the Keys page. Key names are stored as labels (see `labelOf`). */
type KeysView = View & {
  /** The folder separator, if it is not a colon. */
  separator?: string;
  /** The folder whose largest keys are listed. */
  below?: string;
};

export const useKeysView: () => [KeysView, (change: KeysView) => void] = useView;
