import { exact } from "../../format";

/** `1 key`, `2 keys`. */
export const pluralise = (count: number, one = "key", many = "keys") =>
  `${exact(count)} ${count === 1 ? one : many}`;
