// The view "Keys": the key tree, and the selected key next to it.

import { clock, count, identified, identity } from "./bytes.js";
import { call } from "./calls.js";
import { notify } from "./dialogs.js";
import { fill, h } from "./dom.js";
import { go, hold, note } from "./frame.js";
import { keyViews } from "./key-views.js";
import { keyPane } from "./key.js";
import { shortcut } from "./keyboard.js";
import { name } from "./names.js";
import { proposeDeleteSpan } from "./proposals.js";
import { facts, notifyOnError, problem, recheckFacts } from "./session.js";
import { inWords, mayWrite } from "./spans.js";
import { tree } from "./tree.js";

/** @import { Now, Octets, Span } from "./types.d.ts" */

/** The debounce delay for the input fields, in ms. */
const PAUSE = 250;

/**
 * @param {HTMLElement} main
 * @param {string} place
 */
export function browse(main, place) {
  /** @type {(() => void)[]} */
  const ends = [];
  const prefix = h("input", { type: "search", class: "mono", placeholder: "All keys", title: "Shortcut: /", "aria-label": "Key prefix", spellcheck: "false" });
  const separator = h("input", { class: "mono separator", value: localStorage.getItem("separator") ?? "/", title: "The text that separates folders. Leave it empty for a flat list.", "aria-label": "Separator" });
  const revision = h("input", { class: "mono revision", inputmode: "numeric", placeholder: "latest", title: "Show the keys at an earlier revision", "aria-label": "Revision" });
  const state = h("div", { class: "state", role: "status" });
  const folder = h("div", { class: "folder-bar row", hidden: true });
  const trunk = h("div", { class: "trunk", "aria-busy": "true" }, h("p", { class: "soft waiting", role: "status" }, "Loading …"));
  const split = h("div", { class: "split" });

  const mayCreate = facts().writable.length > 0;
  /** The key in the pane. @type {Octets | null} */
  let shown = null;

  const keys = tree({ choose: (key) => void open(key), chooseFolder, renew });
  const pane = keyPane({
    close: () => {
      pane.leave();
      shown = null;
      welcome();
      split.classList.remove("reading");
      note("keys", "");
      keys.focus();
    },
    changed: () => void refresh(),
    open: (key) => void open(key),
  });

  /** @param {Octets} key */
  async function open(key) {
    if (!(await pane.isFree())) return;
    note("keys", identity(key));
    shown = key;
    keys.mark(key);
    split.classList.add("reading");
    pane.show(key, false, past);
  }

  function welcome() {
    fill(pane.node, h("div", { class: "empty" }, h("h2", {}, "Select a key"), h("p", {}, "Use the arrow keys to move and Enter to open a key. ", h("kbd", {}, "?"), " shows all shortcuts.")));
  }

  async function create() {
    if (!(await pane.isFree())) return;
    shown = null;
    split.classList.add("reading");
    pane.create(prefix.value || lastFolder);
  }

  let lastFolder = "";

  /**
   * @param {Span} span the folder's keys that the tree shows, which a filter or a permission may have narrowed
   * @param {Octets} key
   */
  function chooseFolder(span, key) {
    lastFolder = typeof key === "string" ? key : "";
    const start = span.prefix ? span.from : key;
    folder.hidden = false;
    fill(
      folder,
      h("span", { class: "mono grow" }, span.prefix ? name(start) : inWords(span)),
      h("button", { class: "quiet", onclick: () => go("space", identity(start)) }, "Sizes"),
      h("button", { class: "quiet", onclick: () => go("changes", identity(start)) }, "Changes"),
      !past && mayWrite(span) && key !== "" && h("button", { class: "quiet", onclick: () => void notifyOnError(removeAll(span)) }, "Delete …"),
    );
  }

  /** @param {Span} span */
  async function removeAll(span) {
    const [found] = (await call("counts", { spans: [span], revision: "0" })).counts;
    if (found === null) return notify("Nothing was deleted, because the keys with this prefix could not be counted.", "bad");
    if (found === 0) return notify("There are no longer any keys with this prefix.");

    const outcome = await proposeDeleteSpan({ span, keys: found });
    if (!outcome) return;

    notify(`Deleted ${count(outcome.deleted)} keys. To restore them, use the Changes page before the history is compacted.`);
    folder.hidden = true;
    void refresh();
  }

  /**
   * Reloads the keys at the latest revision, unless the user has chosen an older revision. Returns whether it reloaded.
   */
  function renew() {
    if (!past) void refresh();
    return !past;
  }

  let latest = 0;
  /** The revision that the user chose, or "" for the latest. */
  let past = "";
  let lastSelection = "";
  async function refresh() {
    const mine = (latest += 1);
    let wanted = revision.value.replaceAll(/\D/g, "").replace(/^0+/, "");
    /** @type {Now} */
    let now;
    try {
      now = await call("now");
    } catch (error) {
      // Replace the tree with the error, so that outdated keys do not look current.
      fill(state);
      fill(trunk, problem(error, () => void refresh()));
      trunk.ariaBusy = null;
      return;
    }
    if (mine !== latest) return;
    trunk.ariaBusy = null;
    const isAhead = BigInt(wanted) > BigInt(now.revision);
    if (isAhead) wanted = "";
    const isOtherRevision = past !== wanted;
    past = wanted;
    if (isOtherRevision && shown !== null) void open(shown);

    if (!keys.node.isConnected) fill(trunk, keys.node, folder);
    // The folder's actions apply to the keys that the tree showed when the folder was chosen.
    const selection = JSON.stringify([past, separator.value, prefix.value]);
    if (selection !== lastSelection) folder.hidden = true;
    lastSelection = selection;

    keys.show({ revision: wanted || now.revision, separator: separator.value, prefix: prefix.value });
    fill(
      state,
      now.stale && h("p", { class: "note warn" }, "Writes are unavailable without a leader, and these keys may be stale. ", now.stale),
      isAhead && h("span", { class: "problem" }, "That revision does not exist yet."),
      h("span", { class: "soft grow" }, wanted ? `as of revision ${count(wanted)} · latest is ` : "revision ", count(now.revision), wanted ? "" : `, read at ${clock()}`),
      mayCreate && h("button", { class: "quiet", title: "Shortcut: n", onclick: () => void create() }, "New key"),
      h("button", { class: "quiet", title: "Shortcut: r", onclick: reload }, "Refresh"),
    );
  }

  /** Also reloads the user's permissions, which decide the roots of the tree. */
  function reload() {
    void refresh();
    void recheckFacts();
  }

  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;
  const soon = () => {
    clearTimeout(timer);
    timer = setTimeout(() => void refresh(), PAUSE);
  };
  prefix.addEventListener("input", soon);
  revision.addEventListener("input", soon);
  separator.addEventListener("input", () => {
    localStorage.setItem("separator", separator.value);
    soon();
  });
  prefix.addEventListener("keydown", (event) => {
    if (event.key !== "Enter" && event.key !== "ArrowDown") return;
    event.preventDefault();
    keys.focus();
  });

  ends.push(
    shortcut("/", "Filter by prefix", () => prefix.focus()),
    shortcut("r", "Refresh the keys", reload),
    shortcut("k", "Focus the key tree", () => keys.focus()),
  );
  if (mayCreate) ends.push(shortcut("n", "New key", () => void create()));

  const tools = h("div", { class: "stack tree-tools" }, keyViews("keys"), h("div", { class: "row" }, h("label", { class: "grow" }, "Prefix", prefix), h("label", {}, "Separator", separator), h("label", {}, "Revision", revision)), state);
  fill(split, h("section", { class: "side", "aria-label": "All keys" }, tools, trunk), pane.node);
  main.classList.add("whole");
  hold(pane.isFree);
  fill(main, split);
  welcome();
  void refresh();
  if (place) void open(identified(place));
  return () => {
    main.classList.remove("whole");
    clearTimeout(timer);
    latest += 1;
    pane.leave();
    for (const end of ends) end();
  };
}
