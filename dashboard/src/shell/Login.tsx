import { useState } from "react";
import { Dialog } from "../components/Dialog";
import css from "../components/Dialog.module.css";
import { errorMessage, send } from "../http";
import { restartPage } from "../session";

/** Prompts for credentials, in place of the page. */
export function Login() {
  const [user, setUser] = useState("");
  const [key, setKey] = useState("");
  const [loginError, setLoginError] = useState("");

  const submit = async () => {
    try {
      await send("POST", "/session", { key: user.trim() ? `${user.trim()}:${key}` : key.trim() });
      location.reload();
    } catch (failure) {
      setLoginError(errorMessage(failure));
    }
  };
  return (
    <Dialog title="Log in to this node">
      <label className={css.field}>
        User name
        <input
          autoComplete="username"
          autoCapitalize="none"
          placeholder="Empty for an API key or the default user"
          value={user}
          onChange={(event) => setUser(event.target.value)}
        />
      </label>
      <label className={css.field}>
        Password or API key
        <input
          type="password"
          autoComplete="current-password"
          aria-describedby="login-error"
          value={key}
          onChange={(event) => setKey(event.target.value)}
        />
      </label>
      <p id="login-error" role="alert" className="bad">
        {loginError}
      </p>
      <p className="dim">The page stores neither. The node sets an HttpOnly session cookie.</p>
      <div className={css.actions}>
        <button type="submit" className="main" disabled={!key.trim()} onClick={submit}>
          Log in
        </button>
      </div>
    </Dialog>
  );
}

export async function logOut(): Promise<void> {
  await send("DELETE", "/session");
  restartPage("/ui/");
}
