import { useView, type View } from "../../view";

/** Where the user is among the keys. Names stand here as their labels. */
type Place = View & {
  /** What ends the name of a folder, if it is not a colon. */
  separator?: string;
  /** The folder whose largest keys are listed. */
  below?: string;
};

export const usePlace: () => [Place, (change: Place) => void] = useView;
