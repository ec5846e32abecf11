import { Table } from "../../components/Table";
import { micros, percent } from "../../format";
import css from "./Overview.module.css";

/** Who takes the shards' time. With a single user there is nothing to compare. */
export function Users({ usPerS }: { usPerS: Record<string, number> }) {
  const users = Object.entries(usPerS);
  const sumUs = users.reduce((sum, [, us]) => sum + us, 0);
  if (users.length < 2) return null;
  return (
    <section className={css.section}>
      <header>
        <h2>Time by user</h2>
        <span className="dim">estimated, in the last second</span>
      </header>
      <Table<[string, number]>
        label="Time by user"
        rows={users}
        id={([user]) => user}
        sort="-user time"
        empty={null}
        even
        columns={[
          { name: "user", title: true, value: ([user]) => user },
          { name: "user time", heading: "time", value: ([, us]) => us, show: ([, us]) => micros(us) },
          { name: "share", value: ([, us]) => us, show: ([, us]) => percent(sumUs ? us / sumUs : 0) },
        ]}
      />
    </section>
  );
}
