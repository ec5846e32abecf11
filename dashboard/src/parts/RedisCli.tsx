import { redisCli } from "../examples";
import { useAddresses } from "../shell/node";

/** A line to paste into a terminal that reaches this node. */
export function RedisCli({ command }: { command: string }) {
  const { data } = useAddresses();
  return data && <code>{`${redisCli(data, location)} ${command}`}</code>;
}
