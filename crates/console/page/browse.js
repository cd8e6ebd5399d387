// The view "Keys": the key tree, and the selected key next to it.

import { clock, count, identified, identity, name } from "./bytes.js";
import { call } from "./calls.js";
import { ask, notify } from "./dialogs.js";
import { command, spanWords } from "./command.js";
import { fill, h } from "./dom.js";
import { go, hold, note } from "./frame.js";
import { keyViews } from "./key-views.js";
import { keyPane } from "./key.js";
import { shortcut } from "./keyboard.js";
import { facts, notifyOnError, problem } from "./session.js";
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

  const keys = tree({ choose: (key) => void open(key), chooseFolder, renew });
  const pane = keyPane({
    close: () => {
      pane.leave();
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
    keys.mark(key);
    split.classList.add("reading");
    pane.show(key, false, past);
  }

  function welcome() {
    fill(pane.node, h("div", { class: "empty" }, h("h2", {}, "Select a key"), h("p", {}, "Use the arrow keys to move and Enter to open a key. ", h("kbd", {}, "?"), " shows all shortcuts.")));
  }

  async function create() {
    if (!(await pane.isFree())) return;
    split.classList.add("reading");
    pane.create(prefix.value || lastFolder);
  }

  let lastFolder = "";

  /**
   * @param {Span & { prefix?: boolean }} span
   * @param {Octets} key
   */
  function chooseFolder(span, key) {
    lastFolder = typeof key === "string" ? key : "";
    folder.hidden = false;
    fill(
      folder,
      h("span", { class: "mono cut grow" }, name(key)),
      h("button", { class: "quiet", onclick: () => go("space", identity(key)) }, "Sizes"),
      h("button", { class: "quiet", onclick: () => go("changes", identity(key)) }, "Changes"),
      !facts().readOnly && key !== "" && h("button", { class: "quiet", onclick: () => void notifyOnError(removeAll(span, key)) }, "Delete …"),
    );
  }

  /**
   * @param {Span & { prefix?: boolean }} span
   * @param {Octets} key
   */
  async function removeAll(span, key) {
    const only = { from: span.from, to: span.to };
    const [found] = (await call("counts", { spans: [only], revision: "0" })).counts;
    if (found === null) return notify("Nothing was deleted, because the keys with this prefix could not be counted.", "bad");
    if (found === 0) return notify("There are no longer any keys with this prefix.");
    const isDone = await ask({
      title: `Delete ${count(found)} ${found === 1 ? "key" : "keys"}?`,
      body: [h("p", {}, "This deletes all keys with the prefix ", h("code", {}, name(key)), !span.prefix && " that you have permission to read"), command("del", ...spanWords(span))],
      action: "Delete",
      danger: true,
      typed: `delete ${found}`,
      work: async () => void (await call("change/delete-span", { span: only, count: found })),
    });
    if (!isDone) return;
    notify(`Deleted ${count(found)} keys. You can restore them on the Changes page until the history is compacted.`);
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
  async function refresh() {
    const mine = (latest += 1);
    let wanted = revision.value.replaceAll(/\D/g, "");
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
    past = wanted;
    if (!keys.node.isConnected) fill(trunk, keys.node, folder);
    keys.show({ revision: wanted || now.revision, separator: separator.value, prefix: prefix.value });
    fill(
      state,
      now.stale && h("p", { class: "note warn" }, "Writes are unavailable without a leader, and these keys may be stale. ", now.stale),
      isAhead && h("span", { class: "problem" }, "That revision does not exist yet."),
      h("span", { class: "soft grow" }, wanted ? `as of revision ${count(wanted)} · latest is ` : "revision ", count(now.revision), wanted ? "" : `, read at ${clock()}`),
      !facts().readOnly && h("button", { class: "quiet", title: "Shortcut: n", onclick: () => void create() }, "New key"),
      h("button", { class: "quiet", title: "Shortcut: r", onclick: () => void refresh() }, "Refresh"),
    );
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
    shortcut("r", "Refresh the keys", () => void refresh()),
    shortcut("k", "Focus the key tree", () => keys.focus()),
  );
  if (!facts().readOnly) ends.push(shortcut("n", "New key", () => void create()));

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
    pane.leave();
    for (const end of ends) end();
  };
}
