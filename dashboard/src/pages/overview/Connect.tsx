import { Notice } from "../../components/Notice";
import { ViewLink } from "../../components/ViewLink";
import { examples, PASSWORD } from "../../examples";
import { useAddresses } from "../../shell/node";
import css from "./Connect.module.css";

/** Connection snippets for common clients. An `unused` node shows these instead of empty charts. */
export function Connect({ unused }: { unused: boolean }) {
  const { data: node, error } = useAddresses();
  if (!node) return <Notice error={error} />;
  return (
    <section className={css.connect}>
      <h2>Connect a client</h2>
      <p>
        {unused && "The cache is empty. Charts appear here once it has a key. "}
        <ViewLink change={{ tab: "charts" }}>Show charts</ViewLink>
      </p>
      <p className="dim">
        {node.user
          ? `Clients must authenticate: replace ${PASSWORD} with your password.`
          : "Clients need no password."}
        {node.tls && " They must trust the node's certificate"}
        {node.tls && (node.needsCertificate ? " and present a client certificate." : ".")} Click an example to
        select it.
      </p>
      <div className={css.examples}>
        {examples(node, location).map(({ client, code }) => (
          <figure key={client}>
            <figcaption>{client}</figcaption>
            <pre>{code}</pre>
          </figure>
        ))}
      </div>
    </section>
  );
}
