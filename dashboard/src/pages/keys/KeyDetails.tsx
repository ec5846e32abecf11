import { type ReactNode, useMemo, useState } from "react";
import type { KeyAbout } from "../../api";
import { bytes, span, spanMs } from "../../format";
import { Action } from "../../parts/Action";
import { Notice } from "../../parts/Notice";
import { refresh, refreshAll, useResource } from "../../resource";
import { confirm } from "../../shell/Confirmation";
import { useView } from "../../view";
import { type Bytes, labelOf } from "./bytes";
import { CopyBytes } from "./CopyBytes";
import { COLLECTIONS } from "./collections";
import { aboutRoute, ask, type Key } from "./database";
import { Elements } from "./Elements";
import { Export } from "./Export";
import css from "./KeyDetails.module.css";
import { Value } from "./Value";

/** One key: what is known about it, its value, and what can be done to it. */
export function KeyDetails({ name }: { name: Bytes }) {
  const [{ db }, setView] = useView();
  const item = useMemo(() => ({ db, name }), [db, name]);
  const { data: about, error } = useResource<KeyAbout>(aboutRoute(item), 2000);
  const collection = about && COLLECTIONS[about.type];
  const gone = error?.status === 404;
  const close = () => setView({ key: undefined });

  const remove = async () => {
    const sure = await confirm({
      title: "Delete this key?",
      text: (
        <>
          <code>{labelOf(name)}</code> and its value of {about ? bytes(about.valueBytes) : "unknown size"}{" "}
          will be gone. This cannot be undone.
        </>
      ),
      action: "Delete",
    });
    if (!sure) return;
    await ask(item, "UNLINK");
    close();
    await refreshAll("/keys/tree");
  };
  return (
    <section className={css.details} aria-label="Selected key">
      <header>
        <h2>{name ? labelOf(name) : "(empty name)"}</h2>
        <CopyBytes what="name" bytes={name} />
        <button type="button" className="plain" onClick={close} aria-label="Close this key">
          ✕
        </button>
      </header>
      {gone ? (
        <p className="warn">
          {about
            ? "This key is gone: deleted, expired or evicted. What you see is from before."
            : "There is no such key."}
        </p>
      ) : error?.status === 414 || error?.status === 431 ? (
        <p className="warn">This name is too long for a web address. Use a Redis client for this key.</p>
      ) : (
        <Notice error={error} stale={!!about} />
      )}
      {about && (
        <>
          <dl className={css.facts}>
            <Fact name="type">{about.type}</Fact>
            {!collection && <Fact name="value">{bytes(about.valueBytes)}</Fact>}
            <Fact name="in memory">{bytes(about.bytes)}</Fact>
            <Fact name="encoding">{about.encoding}</Fact>
            {typeof about.idleMs === "number" && <Fact name="unused for">{span(about.idleMs)}</Fact>}
            <Fact name="slot">{about.slot}</Fact>
            <Fact name="version">{about.version}</Fact>
          </dl>
          <Expiry key={String(about.ttlMs < 0)} item={item} ttlMs={about.ttlMs} />
          {collection ? (
            <Elements key={about.type} item={item} about={about} collection={collection} />
          ) : (
            <Value item={item} about={about} />
          )}
          <footer>
            <Export selection={{ name }} what="this key" />{" "}
            <Action needs="write" kind="danger" run={remove}>
              Delete key…
            </Action>
          </footer>
        </>
      )}
    </section>
  );
}

function Fact({ name, children }: { name: string; children: ReactNode }) {
  return (
    <div>
      <dt>{name}</dt>
      <dd>{children}</dd>
    </div>
  );
}

function Expiry({ item, ttlMs }: { item: Key; ttlMs: number }) {
  const [text, setText] = useState("");
  const wanted = spanMs(text);
  const change = async (newTtlMs: number) => {
    await (newTtlMs < 0 ? ask(item, "PERSIST") : ask(item, "PEXPIRE", newTtlMs));
    setText("");
    await refresh(aboutRoute(item));
  };
  return (
    <form className={css.expiry} onSubmit={(event) => event.preventDefault()}>
      <span>{ttlMs < 0 ? "Never expires" : `Expires in ${span(ttlMs)}`}</span>
      <input
        aria-label="New time to live"
        placeholder="such as 90 s or 2 h"
        value={text}
        onChange={(event) => setText(event.target.value)}
      />
      <Action
        needs="write"
        run={() => change(wanted ?? 0)}
        refusal={wanted ? null : "Enter a time first, such as 2 h."}
      >
        Set
      </Action>
      {ttlMs >= 0 && (
        <Action needs="write" run={() => change(-1)}>
          Keep forever
        </Action>
      )}
    </form>
  );
}
