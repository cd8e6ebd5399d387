// The session: the current user, the login form, and the display of loading states and errors.

import { Refusal, call } from "./calls.js";
import { notify } from "./dialogs.js";
import { fill, h } from "./dom.js";

/** @import { Facts } from "./types.d.ts" */
/** @import { Child } from "./dom.js" */

/** @type {Facts} */
let known = {
  command: ["etcdctl"],
  endpoints: [],
  name: null,
  readOnly: false,
  user: null,
  authentication: null,
  spans: [],
  writable: [],
  logoutNotice: null,
  backups: false,
  archive: false,
  problem: { code: "waiting", text: "Loading …" },
};

/**
 * What new facts mean for the current view: it is `invalid`, it is `outdated` by other permissions, or it stays `valid`.
 * @typedef {"invalid" | "outdated" | "valid"} Effect
 */

/** @type {Set<(effect: Effect) => void>} */
const watchers = new Set();
/** Announces a login or a logout to the other tabs, which share the session. */
const otherTabs = new BroadcastChannel("session");
otherTabs.addEventListener("message", () => void loadFacts());

/** Returns what the server reported about itself, the cluster and the user. */
export const facts = () => known;

/** @param {(effect: Effect) => void} watcher */
export const onFacts = (watcher) => void watchers.add(watcher);

/**
 * @param {Facts} next
 * @param {Effect} [effect]
 */
function learn(next, effect = "invalid") {
  known = next;
  for (const watcher of watchers) watcher(effect);
}

/** Reloads the facts without disturbing the view, unless the user's permissions have changed. */
export async function recheckFacts() {
  const before = known;
  /** @type {Facts | null} */
  const next = await call("hello").catch(() => null);
  if (!next || next.problem || next.authentication === null || known !== before) return;

  const access = (/** @type {Facts} */ { spans, writable, problem }) => JSON.stringify([spans, writable, problem]);
  learn({ ...next, backups: next.backups || known.backups }, access(next) === access(known) ? "valid" : "outdated");
}

export async function loadFacts() {
  try {
    learn(await call("hello"));
  } catch (error) {
    const code = error instanceof Refusal ? error.code : "failed";
    learn({ ...known, problem: { code, text: message(error) } });
  }
}

/**
 * Makes the Backups view available, once some member turns out to have a backup archive. The view is hidden at
 * first if the one member that the console asked at startup has none.
 */
export function foundBackups() {
  if (!known.backups) learn({ ...known, backups: true });
}

export async function leave() {
  await call("logout");
  otherTabs.postMessage("logout");
  await loadFacts();
}

/**
 * Renders the login form. A successful login reloads the current view.
 * @param {string} [reason]
 * @param {string} [title]
 */
export function loginForm(reason = "", title = "Log in to this cluster") {
  const name = h("input", { name: "name", autocomplete: "username", required: true, value: known.user ?? "" });
  const password = h("input", { name: "password", type: "password", autocomplete: "current-password", required: true });
  const problem = h("p", { class: "problem", role: "alert" }, reason);
  const button = h("button", { class: "main", type: "submit" }, "Log in");
  const form = h(
    "form",
    { class: "card stack login" },
    h("h2", {}, title),
    known.logoutNotice && h("p", { class: "note" }, known.logoutNotice),
    h("p", { class: "soft" }, "The roles of this etcd user decide what you see here."),
    h("label", {}, "Name", name),
    h("label", {}, "Password", password),
    problem,
    button,
  );
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    button.disabled = true;
    try {
      learn(await call("login", { name: name.value, password: password.value }));
      otherTabs.postMessage("login");
    } catch (error) {
      fill(problem, message(error));
      button.disabled = false;
      password.select();
    }
  });
  return form;
}

/** The interval between connectivity checks while the tab is visible, in ms. */
const POLL_INTERVAL = 5_000;
/** @param {string} code */
const isSilence = (code) => code === "unreachable" || code === "no-leader";
/**
 * Maps each element that shows a connection error to a function that retries its request. The functions are called when
 * the cluster responds again.
 * @type {Map<Element, () => void>}
 */
const missed = new Map();

/**
 * If a request has failed because the cluster did not respond, calls `again` when it responds, unless `node` has left the
 * page by then. Returns whether that was the cause.
 * @param {unknown} error
 * @param {Element} node
 * @param {() => void} again
 */
export function retryAfterSilence(error, node, again) {
  const isSilent = error instanceof Refusal && isSilence(error.code);
  if (isSilent) missed.set(node, again);
  return isSilent;
}

/**
 * Polls the cluster, and warns that the page may be out of date while the cluster is unreachable or has no leader.
 * @param {(warning: string) => void} warn
 */
export function follow(warn) {
  let isBusy = false;
  async function poll() {
    if (document.hidden || isBusy || (known.problem && !isSilence(known.problem.code))) return;
    isBusy = true;
    const warning = await call("now").then(
      ({ stale }) => (stale ? "The cluster has no leader. Writes are unavailable, and the data shown may be stale." : ""),
      (error) => (isSilence(error.code) ? "The cluster is not responding. The data shown may be out of date. See the Doctor page for details." : ""),
    );
    isBusy = false;
    warn(warning);
    // Without a leader, the server could not read the user's permissions.
    if (!warning && !known.problem && known.authentication === null) void recheckFacts();

    for (const [node, again] of [...missed]) {
      if (warning && node.isConnected) continue;
      missed.delete(node);
      if (node.isConnected) again();
    }
  }
  setInterval(() => void poll(), POLL_INTERVAL);
  document.addEventListener("visibilitychange", () => void poll());
}

/** @param {unknown} error */
export function message(error) {
  return error instanceof Error ? error.message : String(error);
}

/** @type {Record<string, string>} */
const TITLES = {
  unreachable: "The cluster cannot be reached",
  "no-leader": "The cluster has no leader",
  denied: "Permission denied",
  compacted: "That revision has been compacted",
  gone: "The console is not running",
  "http-401": "This page is not authorized",
};

/**
 * Renders an error with a retry button. If the error means that the user must log in, renders the login form instead
 * and marks the whole page as needing a login.
 * @param {unknown} error
 * @param {() => void} again
 * @returns {HTMLElement}
 */
export function problem(error, again) {
  const code = error instanceof Refusal ? error.code : "";
  if (code === "login") {
    if (!known.problem) learn({ ...known, problem: { code, text: message(error) } });
    return loginForm(message(error));
  }
  const node = h(
    "div",
    { class: "empty", role: "alert" },
    h("h2", {}, TITLES[code] ?? "The request failed"),
    h("p", {}, message(error)),
    h("p", { class: "row middle" }, h("button", { onclick: again }, "Try again")),
  );
  retryAfterSilence(error, node, again);
  return node;
}

/**
 * Identifies the most recent `load` call for each element, so that late results of earlier calls can be ignored.
 * @type {WeakMap<Element, unknown>}
 */
const awaited = new WeakMap();

/**
 * Fills an element with the result of `work`. It shows a loading notice in the meantime, and the error if `work` fails.
 * @param {Element} place
 * @param {(isLatest: () => boolean) => Promise<Child>} work
 * @param {() => boolean} [isWanted] whether this result is still needed
 */
export async function load(place, work, isWanted = () => true) {
  awaited.set(place, work);
  place.ariaBusy = "true";
  const isLatest = () => awaited.get(place) === work;
  /** @param {Child} content */
  const put = (content) => void (isLatest() && isWanted() && fill(place, content));
  const waiting = setTimeout(() => put(h("p", { class: "soft waiting", role: "status" }, "Loading …")), 250);
  const again = () => void load(place, work, isWanted);
  try {
    const content = await work(isLatest);
    clearTimeout(waiting);
    put(content);
  } catch (error) {
    clearTimeout(waiting);
    // Show the error only if the user is still in this view. Showing a login error would bring up the login form in
    // whichever view is open now.
    if (place.isConnected) put(problem(error, again));
  }
  if (isLatest()) place.ariaBusy = null;
}

/**
 * Shows a notification only if `work` fails. Use it for actions whose success the user can see on the page anyway.
 * @param {Promise<unknown>} work
 */
export const notifyOnError = (work) => work.catch((error) => notify(message(error), "bad"));

/**
 * Runs `work`, and shows a notification of its success or failure. Returns whether it succeeded.
 * @param {() => Promise<unknown>} work
 * @param {Child} done
 */
export async function attempt(work, done) {
  try {
    await work();
    notify(done);
    return true;
  } catch (error) {
    notify(message(error), "bad");
    return false;
  }
}
