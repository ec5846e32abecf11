import { useState } from "react";
import type { Setting } from "../api";
import { Action } from "../components/Action";
import { Filter, matches } from "../components/Filter";
import { Notice } from "../components/Notice";
import { send } from "../http";
import { refresh, useResource } from "../resource";
import { useView } from "../view";
import css from "./configuration/Configuration.module.css";

const PATH = "/settings";
/** The placeholder that the node returns for secret values. */
const HIDDEN = "(hidden)";

export default function Configuration() {
  const [view] = useView();
  const { data, error } = useResource<{ settings: Setting[] }>(PATH, 10_000);
  const all = data?.settings ?? [];
  const shown = all.filter((s) => matches(view.filter, [s.name, s.help, s.value, s.group]));
  const groups = Map.groupBy(shown, ({ group }) => group);
  return (
    <>
      <Filter shown={shown.length} all={data?.settings.length} what="settings" />
      <Notice error={error} stale={!!data} />
      {[...groups].map(([group, settings]) => (
        <section key={group} className={css.group}>
          <h2>{group}</h2>
          {settings.map((setting) => (
            <SettingRow key={setting.name} setting={setting} />
          ))}
        </section>
      ))}
      {data && shown.length === 0 && <p className="dim">No settings match the filter.</p>}
    </>
  );
}

function SettingRow({ setting }: { setting: Setting }) {
  const { name, value, help, changeable } = setting;
  const [draft, setDraft] = useState<string>();
  const save = async () => {
    await send("PATCH", PATH, { [name]: draft });
    await refresh(PATH);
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
        {value !== setting.default && <p className={css.changed}>default: {setting.default || "(empty)"}</p>}
      </div>
      <p className="dim">{help}</p>
    </div>
  );
}
