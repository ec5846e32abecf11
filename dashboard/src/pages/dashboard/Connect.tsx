import { examples, PASSWORD } from "../../examples";
import { Notice } from "../../parts/Notice";
import { ViewLink } from "../../parts/ViewLink";
import { useAddresses } from "../../shell/node";
import css from "./Connect.module.css";

/** How to reach this node from each common client. A `fresh` one has nothing else to show. */
export function Connect({ fresh }: { fresh: boolean }) {
  const { data: node, error } = useAddresses();
  if (!node) return <Notice error={error} />;
  return (
    <section className={css.connect}>
      <h2>Connect a client</h2>
      <p>
        {fresh && "The cache is empty. Charts appear here with its first key. "}
        <ViewLink change={{ tab: "charts" }}>Show the charts</ViewLink>
      </p>
      <p className="dim">
        {node.user ? `Clients have to log in: replace ${PASSWORD} with yours.` : "Clients need no password."}
        {node.tls && " They must trust the node's certificate"}
        {node.tls && (node.needsCertificate ? " and show one of their own." : ".")} A click selects an
        example.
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
