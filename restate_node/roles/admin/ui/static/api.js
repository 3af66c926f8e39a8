// Requests to the node that served the web UI. Paths are relative to its admin API.

const ANSWER_BYTES_MAX = 16 * 1024 * 1024;
const TIMEOUT_MS = 75_000; // The node ends a query earlier, and says why.
const RATE_WAIT_MS_MAX = 3000;

/** The node did not answer. A change may have happened nevertheless. */
export class Unreachable extends Error {}

/** The request needs a token, or another one. */
export class NotAllowed extends Error {
  constructor(message, challenge) {
    super(message);
    this.hadToken = challenge.includes("error="); // RFC 6750
  }
}

/** The node does not have what the path names. */
export class NotFound extends Error {}

/** Somebody else has changed what the request was to change. */
export class Conflict extends Error {}

/** The request asks for too much: a narrower one may succeed. */
export class TooLarge extends Error {}

/** The node's limit on the rate of queries is reached. It has not run this one. */
class RateLimited extends Error {
  constructor(message, retryAfter) {
    super(message);
    this.waitMs = 1000 * Number(retryAfter ?? Infinity);
  }
}

/** Returns the JSON of the answer. A `body` that is a string or bytes is sent as it is. */
export async function request(method, path, body, options = {}) {
  const {
    headers,
    parse = JSON.parse,
    wantsBytes,
    signal = AbortSignal.timeout(TIMEOUT_MS),
  } = options;
  const content = body === undefined ? {} : { "content-type": "application/json" };
  const wanted = new Request(`../${path}`, {
    method,
    signal,
    headers: { accept: "application/json", "x-restate-page": "1", ...content, ...headers },
    body: typeof body === "string" || body instanceof Uint8Array ? body : JSON.stringify(body),
  });
  const response = await fetch(wanted).catch(() => {
    throw new Unreachable("The node did not answer.");
  });
  const blob = await boundedBody(response);
  if (wantsBytes && response.ok) return new Uint8Array(await blob.arrayBuffer());
  const text = await blob.text();
  const isJson = response.headers.get("content-type")?.includes("json");
  const answer = isJson && text ? (response.ok ? parse : JSON.parse)(text) : null;
  if (response.ok) return answer;
  if (response.status >= 502 && !isJson) throw new Unreachable("A proxy cannot reach the node.");
  const message = answer?.message ?? `The request failed with status ${response.status}.`;
  const challenge = response.headers.get("www-authenticate");
  if (challenge || response.status === 401) throw new NotAllowed(message, challenge ?? "");
  if (response.status === 404) throw new NotFound(message);
  if (response.status === 409) throw new Conflict(message);
  if (response.status === 429) throw new RateLimited(message, response.headers.get("retry-after"));
  throw new (response.headers.has("x-restate-too-large") ? TooLarge : Error)(message);
}

async function boundedBody(response) {
  const reader = response.body?.getReader();
  if (!reader) return new Blob();
  const chunks = [];
  for (let size = 0; size <= ANSWER_BYTES_MAX; size += chunks.at(-1).length) {
    const { done, value } = await reader.read().catch(() => {
      throw new Unreachable("The answer broke off.");
    });
    if (done) return new Blob(chunks);
    chunks.push(value);
  }
  await reader.cancel();
  throw new TooLarge("The answer is too large for this page.");
}

let lastQuery = Promise.resolve();

/** Runs one query at a time: for a second one, the node would have to start another process. */
export function inTurn(send) {
  lastQuery = lastQuery.then(send, send);
  return lastQuery;
}

/** A view needs several queries in a row, so each waits briefly if the node limits their rate. */
function sendQuery(statement, options) {
  const send = () => request("POST", "query", { query: String(statement) }, options);
  const sendAgain = async (error) => {
    if (!(error instanceof RateLimited && error.waitMs <= RATE_WAIT_MS_MAX)) throw error;
    await new Promise((resolve) => setTimeout(resolve, error.waitMs));
    return send();
  };
  return inTurn(() => send().catch(sendAgain));
}

/** Rows as objects without their nulls, for the web UI's own queries. */
export const query = async (statement) => (await sendQuery(statement)).rows;

/** Returns {columns, rows} for a query of the user: see `_table` in `formats.py`. */
export async function queryTable(statement, signal) {
  const headers = { accept: "application/vnd.restate-node.table" };
  const bytes = await sendQuery(statement, { headers, signal, wantsBytes: true });
  const lines = new TextDecoder().decode(bytes).split("\n").slice(0, -1);
  const { message, is_too_large } = JSON.parse(lines.at(-1));
  if (message) throw new (is_too_large ? TooLarge : Error)(message);
  const [columns, ...rows] = lines.map((line) => JSON.parse(line));
  return { columns, rows };
}

export class Sql extends String {}

/** sql`… where id = ${id}` quotes each value, unless the value is SQL itself. */
export const sql = (parts, ...values) => new Sql(String.raw({ raw: parts }, ...values.map(quoted)));

function quoted(value) {
  if (value instanceof Sql || typeof value === "number") return value;
  if (Array.isArray(value)) return `(${value.map(quoted).join(", ")})`;
  return `'${String(value).replaceAll("'", "''")}'`;
}

/** The conjunction of those conditions that are given. */
export const all = (...conditions) => new Sql(conditions.filter(Boolean).join(" and ") || "true");

/** The node's SQL for a `Selection`: the filter of Python and `restatectl`. */
export const conditionOf = async (selection) =>
  new Sql((await request("POST", "ui/api/condition", selection)).sql);

/** A new idempotency key. With it, a request can be repeated after a lost answer. */
export const newKey = () => crypto.getRandomValues(new Uint32Array(4)).join("-");

export const inScope = (scope) => (scope ? sql`scope = ${scope}` : sql`scope is null`);
