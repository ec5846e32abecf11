import { redisCli } from "../examples";
import { useAddresses } from "../shell/node";

/** A redis-cli command line for this node. */
export function RedisCli({ command }: { command: string }) {
  const { data } = useAddresses();
  return data && <code>{`${redisCli(data, location)} ${command}`}</code>;
}
