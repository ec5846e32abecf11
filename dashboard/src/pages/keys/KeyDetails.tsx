import { useMemo, useState } from "react";
import type { KeyInfo } from "../../api";
import { Action } from "../../components/Action";
import { Notice } from "../../components/Notice";
import { bytes, duration, parseDuration } from "../../format";
import { refresh, useResource } from "../../resource";
import { confirm } from "../../shell/Confirmation";
import { usePermissionError } from "../../shell/node";
import { useView } from "../../view";
import { BLOOM_TYPE, BloomFilter } from "./BloomFilter";
import { type Bytes, labelOf } from "./bytes";
import { CopyBytes } from "./CopyBytes";
import { COLLECTIONS } from "./collections";
import { DOCUMENT_TYPE, Document } from "./Document";
import { type Key, keyInfoRoute, keysChanged, runOnKey } from "./database";
import { Elements } from "./Elements";
import { Export } from "./Export";
import css from "./KeyDetails.module.css";
import { Property } from "./Property";
import { Value } from "./Value";

/** The selected key's metadata, value and actions. */
export function KeyDetails({ name }: { name: Bytes }) {
  const [{ db }, setView] = useView();
  const item = useMemo(() => ({ db, name }), [db, name]);
  const { data: info, error } = useResource<KeyInfo>(keyInfoRoute(item), 2000);
  const collection = info && COLLECTIONS[info.type];
  const writeError = usePermissionError("write");
  const isMissing = error?.status === 404;
  const close = () => setView({ key: undefined });

  const remove = async () => {
    const confirmed = await confirm({
      title: "Delete this key?",
      text: (
        <>
          <code>{labelOf(name)}</code> and its value of {info ? bytes(info.valueBytes) : "unknown size"} will
          be deleted. This cannot be undone.
        </>
      ),
      action: "Delete",
    });
    if (!confirmed) return;
    await runOnKey(item, "UNLINK");
    close();
    await keysChanged();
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
      {isMissing ? (
        <p className="warn">
          {info ? "This key was deleted, expired or evicted. Showing its last known state." : "No such key."}
        </p>
      ) : error?.status === 414 || error?.status === 431 ? (
        <p className="warn">This key name is too long for a URL. Use a Redis client for this key.</p>
      ) : (
        <Notice error={error} stale={!!info} />
      )}
      {info && (
        <>
          <dl className={css.properties}>
            <Property name="type">{info.type}</Property>
            {!collection && <Property name="value">{bytes(info.valueBytes)}</Property>}
            <Property name="memory usage">{bytes(info.bytes)}</Property>
            <Property name="encoding">{info.encoding}</Property>
            {typeof info.idleMs === "number" && <Property name="idle time">{duration(info.idleMs)}</Property>}
            <Property name="slot">{info.slot}</Property>
            <Property name="version">{info.version}</Property>
          </dl>
          {writeError && <p className="dim">You cannot edit keys. {writeError}</p>}
          <Expiry key={String(info.ttlMs < 0)} item={item} ttlMs={info.ttlMs} />
          {collection ? (
            <Elements key={info.type} item={item} info={info} collection={collection} />
          ) : info.type === DOCUMENT_TYPE ? (
            <Document item={item} info={info} />
          ) : info.type === BLOOM_TYPE ? (
            <BloomFilter item={item} info={info} />
          ) : (
            <Value item={item} info={info} />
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

function Expiry({ item, ttlMs }: { item: Key; ttlMs: number }) {
  const [text, setText] = useState("");
  const enteredMs = parseDuration(text);
  const change = async (newTtlMs: number) => {
    await (newTtlMs < 0 ? runOnKey(item, "PERSIST") : runOnKey(item, "PEXPIRE", newTtlMs));
    setText("");
    await refresh(keyInfoRoute(item));
  };
  return (
    <form className={css.expiry} onSubmit={(event) => event.preventDefault()}>
      <span>{ttlMs < 0 ? "Never expires" : `Expires in ${duration(ttlMs)}`}</span>
      <input
        aria-label="New TTL"
        placeholder="such as 90 s or 2 h"
        value={text}
        onChange={(event) => setText(event.target.value)}
      />
      <Action
        needs="write"
        submits
        run={() => change(enteredMs ?? 0)}
        disabledReason={enteredMs ? null : "Enter a duration above zero, such as 90 s, 2 hours or 1 d 4 h."}
      >
        Set
      </Action>
      {ttlMs >= 0 && (
        <Action needs="write" run={() => change(-1)}>
          Remove TTL
        </Action>
      )}
    </form>
  );
}
