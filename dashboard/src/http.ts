import type { ProblemBody } from "./api";
import { watchSession } from "./session";

/** An HTTP error response, or a network failure (`status` 0). */
export class HttpError extends Error {
  readonly status: number;

  constructor(status: number, text: string) {
    super(text);
    this.status = status;
  }
}

/** Sends a request to the node. Throws an `HttpError` whose message is fit for display. */
export async function request(method: string, path: string, init: RequestInit = {}): Promise<Response> {
  let response: Response;
  try {
    response = await fetch(path, { ...init, method });
  } catch (error) {
    if (init.signal?.aborted) throw error;
    throw new HttpError(0, "The node is not responding.");
  }
  watchSession(path, response);
  if (response.ok) return response;
  const body: ProblemBody = await response.json().catch(() => ({}));
  let text = body.detail ?? body.error ?? body.title ?? `The node returned HTTP ${response.status}.`;
  const retryAfterS = response.headers.get("Retry-After");
  if (response.status === 429 && retryAfterS) text += ` Try again in ${retryAfterS} s.`;
  throw new HttpError(response.status, text);
}

export async function get<T>(path: string, signal?: AbortSignal): Promise<T> {
  const response = await request("GET", path, { signal });
  return response.json();
}

export async function send<T>(
  method: string,
  path: string,
  body?: unknown,
  headers: Record<string, string> = {},
  signal?: AbortSignal,
): Promise<T> {
  const response = await request(method, path, {
    body: body === undefined ? undefined : JSON.stringify(body),
    headers: body === undefined ? headers : { "Content-Type": "application/json", ...headers },
    signal,
  });
  const text = await response.text();
  return (text ? JSON.parse(text) : undefined) as T;
}

export function errorMessage(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
