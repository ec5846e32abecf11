import { useState } from "react";
import type { ChangedSettings, Setting, SettingPreview } from "../api";
import { Action } from "../components/Action";
import { Filter, matches } from "../components/Filter";
import { Notice } from "../components/Notice";
import { bytes, exact } from "../format";
import { send } from "../http";
import { refresh, refreshAll, useResource } from "../resource";
import { confirm } from "../shell/Confirmation";
import { downText, useNode } from "../shell/node";
import { useUnsavedEdit } from "../shell/unsaved";
import { useView } from "../view";
import css from "./configuration/Configuration.module.css";
import { DIFFERENCES_PATH, Differences, useDifferences } from "./configuration/Differences";

const PATH = "/settings";
/** The placeholder that the node returns for secret values. */
const HIDDEN = "(hidden)";

export default function Configuration() {
  const [view] = useView();
  const { data: loaded, error } = useResource<{ settings: Setting[] }>(PATH, 10_000);
  const clustered = useNode().data?.clustered ?? false;
  const differences = useDifferences(clustered);
  // The differences go on top, and would shift the settings if they came later.
  const data = differences?.fetchedMs === 0 ? undefined : loaded;
  const all = data?.settings ?? [];
  const shown = all.filter((s) => matches(view.filter, [s.name, s.help, s.value, s.group]));
  const groups = Map.groupBy(shown, ({ group }) => group);
  return (
    <>
      <Filter shown={shown.length} all={data?.settings.length} what="settings" />
      <Notice error={error} stale={!!data} />
      {differences && data && (
        <section className={css.group}>
          <Differences {...differences} />
        </section>
      )}
      {[...groups].map(([group, settings]) => (
        <section key={group} className={css.group}>
          <h2>{group}</h2>
          {settings.map((setting) => (
            <SettingRow key={setting.name} setting={setting} clustered={clustered} />
          ))}
        </section>
      ))}
      {data && shown.length === 0 && <p className="dim">No settings match the filter.</p>}
    </>
  );
}

function SettingRow({ setting, clustered }: { setting: Setting; clustered: boolean }) {
  const { name, value, help, changeable, clusterWide } = setting;
  const [draft, setDraft] = useState<string>();
  const [onAllNodes, setOnAllNodes] = useState(false);
  const [outcome, setOutcome] = useState("");
  useUnsavedEdit(!!draft && draft !== value);
  const save = async () => {
    const [query, change] = [`?cluster=${onAllNodes}`, { [name]: draft }];
    const preview = await send<SettingPreview>("POST", `${PATH}/preview${query}`, change);
    const text = consequences(name, draft ?? "", preview);
    if (text && !(await confirm({ title: `Change ${name}?`, text, action: "Apply" }))) return;
    const { missedNodes } = await send<ChangedSettings>("PATCH", PATH + query, change);
    setOutcome(clustered && clusterWide ? "" : outcomeOf(onAllNodes, missedNodes));
    await Promise.all([refresh(PATH), refreshAll(DIFFERENCES_PATH)]);
    setDraft(undefined);
  };
  return (
    <div className={css.setting}>
      <code>{name}</code>
      <div>
        {draft === undefined ? (
          <span className={css.value}>
            <code>{value || "(empty)"}</code>
            <Action
              needs="admin"
              run={() => setDraft(value === HIDDEN ? "" : value)}
              disabledReason={changeable ? null : "Changing this setting requires a restart."}
              label={`Change ${name}`}
            >
              Change
            </Action>
          </span>
        ) : (
          <form className={css.value} onSubmit={(event) => event.preventDefault()}>
            <input
              aria-label={name}
              // biome-ignore lint/a11y/noAutofocus: the user has just clicked Change.
              autoFocus
              value={draft}
              onChange={(event) => setDraft(event.target.value)}
            />
            <Action needs="admin" kind="main" run={save}>
              Save
            </Action>
            <button type="button" onClick={() => setDraft(undefined)}>
              Cancel
            </button>
          </form>
        )}
        {clustered && draft !== undefined && clusterWide && <p className="dim">Applies to all nodes.</p>}
        {clustered && draft !== undefined && !clusterWide && (
          <label>
            <input
              type="checkbox"
              checked={onAllNodes}
              onChange={(event) => setOnAllNodes(event.target.checked)}
            />{" "}
            On all nodes, not only this one
          </label>
        )}
        {outcome && draft === undefined && (
          <p role="status" className="warn">
            {outcome}
          </p>
        )}
        {value !== setting.default && <p className={css.changed}>default: {setting.default || "(empty)"}</p>}
      </div>
      <p className="dim">{help}</p>
    </div>
  );
}

/** The limits of a change that is not part of the cluster's state. */
function outcomeOf(onAllNodes: boolean, missedNodes: string[]): string {
  const where = missedNodes.length > 0 ? "the nodes that are up" : onAllNodes ? "all nodes" : "this node";
  const lifetime = "A restart ends it: to keep it, change the flags or the configuration file too.";
  return `${downText(missedNodes)} The value is set on ${where}. ${lifetime}`.trim();
}

/** What to confirm first. Empty if the value is understood as it was typed, and evicts nothing. */
function consequences(name: string, typed: string, preview: SettingPreview): string {
  const { values, memoryMaxBytes, evictedBytes, evictedItems } = preview;
  const understood = memoryMaxBytes == null ? (values[name] ?? typed.trim()) : bytes(memoryMaxBytes);
  return [
    understood !== typed.trim() && `“${typed}” means ${understood || "none"}.`,
    evictedBytes > 0 && `This evicts up to ${bytes(evictedBytes)} on a node.`,
    evictedItems > 0 && `This evicts up to ${exact(evictedItems)} keys on a node.`,
  ]
    .filter(Boolean)
    .join(" ");
}
