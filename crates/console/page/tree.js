// The key tree. Folders end at the separator, each level is loaded in pages, and only visible rows are DOM elements.

import { withoutPrefix, count, fromBytes, identity, name, toBytes } from "./bytes.js";
import { Refusal, call } from "./calls.js";
import { h } from "./dom.js";
import { rows } from "./rows.js";
import { everything, facts, message, retryAfterSilence } from "./session.js";

/** @import { Children, Octets, Span } from "./types.d.ts" */

/**
 * A row of the tree. A `more` row is a placeholder that loads the next page when it is scrolled into view.
 * @typedef {object} Row
 * @property {"folder" | "key" | "more" | "note"} kind
 * @property {number} depth
 * @property {Octets} key the key, or a folder's prefix
 * @property {Octets} prefix the parent's prefix, which is omitted from the label
 * @property {Span & { prefix?: boolean }} [span]
 * @property {boolean} [open]
 * @property {number | null} [count]
 * @property {string | null} [lease]
 * @property {Octets | null} [after]
 * @property {string} [text]
 * @property {boolean} [busy]
 * @property {Row | false} [retry] replaces a note about a failed request when the cluster responds again
 */

const HEIGHT = 28;
/** The number of folders whose keys are counted in one call. */
const COUNTS = 24;

/**
 * @param {object} options
 * @param {(key: Octets) => void} options.choose called when a key is opened
 * @param {(span: Span & { prefix?: boolean }, prefix: Octets) => void} options.chooseFolder
 * @param {() => boolean} options.renew reloads at the latest revision, unless the user chose a specific revision
 */
export function tree({ choose, chooseFolder, renew }) {
  /** @type {Row[]} */
  let all = [];
  let current = 0;
  let revision = "0";
  let separator = "/";
  /** Increases on every reload, so that responses for an earlier tree are dropped. */
  let generation = 0;
  /** @type {Set<Row>} */
  const uncounted = new Set();
  let counting = false;
  /** The key that is open next to the tree. @type {Octets | null} */
  let shown = null;
  /**
   * The key that the tree should scroll to. It is reset to null when the search for its row ends.
   * @type {Octets | null}
   */
  let sought = null;
  /**
   * The folder that could not be opened because the tree's revision had been compacted. It is opened again after the
   * tree has been reloaded at a newer revision.
   * @type {Octets | null}
   */
  let missed = null;
  /** The expanded folders. They stay expanded after a reload. @type {Set<string>} */
  const opened = new Set();

  const list = rows({
    height: HEIGHT,
    draw,
    attributes: { class: "tree", role: "tree", tabindex: "0", "aria-label": "Keys", onkeydown: onKey },
  });

  /** @param {number} index */
  function draw(index) {
    const row = /** @type {Row} */ (all[index]);
    if (row.kind === "more" && !row.busy) void page(row);
    if (row.kind === "folder" && row.count === undefined) {
      uncounted.add(row);
      queueMicrotask(() => void countFolders());
    }
    const label = row.kind === "folder" || row.kind === "key" ? withoutPrefix(row.key, row.prefix) : "";
    const isShown = row.kind === "key" && shown !== null && identity(shown) === identity(row.key);
    return h(
      "div",
      {
        class: `item ${row.kind}${index === current ? " current" : ""}${isShown ? " shown" : ""}`,
        role: "treeitem",
        id: `row-${index}`,
        "aria-level": row.depth + 1,
        "aria-expanded": row.kind === "folder" ? String(row.open ?? false) : null,
        "aria-selected": String(isShown),
        onclick: () => {
          current = index;
          act(row);
        },
      },
      h("span", { class: "indent", style: { width: `${row.depth * 14}px` } }),
      h("span", { class: "turn", "aria-hidden": "true" }, row.kind === "folder" ? (row.open ? "▾" : "▸") : ""),
      h("span", { class: "label cut", title: row.text }, row.text ?? (label === "" ? h("span", { class: "odd" }, "(no name)") : name(label))),
      row.lease && h("span", { class: "tag", title: `Attached to lease ${row.lease}` }, "lease"),
      row.kind === "folder" && h("span", { class: "count" }, row.count === null || row.count === undefined ? "" : count(row.count)),
    );
  }

  async function countFolders() {
    if (counting || uncounted.size === 0) return;
    counting = true;
    const mine = generation;
    const asked = [...uncounted].slice(-COUNTS);
    try {
      const { counts } = await call("counts", { spans: asked.map((row) => row.span), revision });
      asked.forEach((row, place) => (row.count = counts[place]));
    } catch {
      for (const row of asked) row.count = null;
    }
    for (const row of asked) uncounted.delete(row);
    counting = false;
    if (mine === generation) list.redraw();
    void countFolders();
  }

  let reading = 0;
  /** @param {1 | -1} more the change in the number of pending requests */
  function read(more) {
    reading += more;
    list.node.ariaBusy = reading > 0 ? "true" : null;
  }

  /**
   * Loads the next page of a level, and replaces its `more` row with the result.
   * @param {Row} more
   */
  async function page(more) {
    more.busy = true;
    read(1);
    const mine = generation;
    /** @type {Row[]} */
    let next;
    try {
      /** @type {Children} */
      const { entries, next: after } = await call("children", {
        span: more.span,
        prefix: more.prefix,
        separator,
        revision,
        after: more.after ?? null,
      });
      next = entries.map((entry) => {
        const shared = { depth: more.depth, prefix: more.prefix };
        if ("folder" in entry) return { ...shared, kind: "folder", key: entry.folder, span: entry.span };
        return { ...shared, kind: "key", key: entry.key, lease: entry.lease };
      });
      if (after !== null) next.push({ ...more, after, busy: false });
      else if (next.length === 0 && !more.after) next.push({ ...more, kind: "note", text: "No keys here." });
    } catch (error) {
      // The tree is read at a fixed revision, which may have been compacted since the page was opened. If so, reload
      // the tree at the latest revision.
      if (error instanceof Refusal && error.code === "compacted" && mine === generation && renew()) {
        missed = more.prefix || null;
        return read(-1);
      }
      const retry = retryAfterSilence(error, list.node, retryPages) && { ...more, busy: false };
      next = [{ ...more, kind: "note", text: message(error), retry }];
    }
    read(-1);
    const place = all.indexOf(more);
    if (mine !== generation || place < 0) return;
    all = [...all.slice(0, place), ...next, ...all.slice(place + 1)];
    if (current > place) current += next.length - 1;
    list.resize(all.length);
    for (const row of next) if (row.kind === "folder" && opened.has(identity(row.key))) turn(row);
    // Expand the top folder if it is the only row.
    const [only] = all;
    if (all.length === 1 && only?.kind === "folder") turn(only);
    seek();
  }

  function retryPages() {
    all = all.map((row) => row.retry || row);
    list.redraw();
  }

  /**
   * Takes one step towards showing the key in `sought`: expands the innermost loaded folder that contains the key, and
   * scrolls to it.
   */
  function seek() {
    const key = sought;
    if (key === null) return;
    const isOnTheWay = (/** @type {Row} */ row) =>
      row.kind === "folder" ? typeof key === "string" && typeof row.key === "string" && row.key !== "" && key.startsWith(row.key) : row.kind === "key" && identity(row.key) === identity(key);
    const place = all.findLastIndex(isOnTheWay);
    const row = all[place];
    if (!row) return;
    if (row.kind === "folder" && !row.open) turn(row);
    // Stop when the key is found, or when it is not in the first page of its folder. Loading further pages could mean
    // reading a million keys that sort before it.
    else if (row.kind === "key" || all[place + 1]?.kind !== "more") sought = null;
    if (identity(row.key) === identity(key)) current = place;
    list.reveal(place);
  }

  /** @param {Row} row */
  function turn(row) {
    const place = all.indexOf(row);
    row.open = !row.open;
    if (row.open) opened.add(identity(row.key));
    else opened.delete(identity(row.key));
    if (row.open) {
      const first = /** @type {Row} */ ({ kind: "more", depth: row.depth + 1, key: row.key, prefix: row.key, span: row.span, text: "Loading …" });
      all = [...all.slice(0, place + 1), first, ...all.slice(place + 1)];
    } else {
      let end = place + 1;
      while (end < all.length && /** @type {Row} */ (all[end]).depth > row.depth) end += 1;
      all = [...all.slice(0, place + 1), ...all.slice(end)];
    }
    list.resize(all.length);
  }

  /** @param {Row} row */
  function act(row) {
    if (row.kind === "folder") {
      turn(row);
      if (row.open && row.span) chooseFolder(row.span, row.key);
    } else if (row.kind === "key") {
      shown = row.key;
      list.redraw();
      choose(row.key);
    }
  }

  /** @param {KeyboardEvent} event */
  function onKey(event) {
    // Keep the selected index within the list. The list shrinks if its last row, the placeholder for the next page, is
    // removed because there were no further keys.
    current = Math.max(0, Math.min(all.length - 1, current));
    const row = all[current];
    if (!row || event.ctrlKey || event.metaKey || event.altKey) return;
    const screen = Math.max(1, Math.floor(list.node.clientHeight / HEIGHT) - 1);
    /** @type {Record<string, () => void>} */
    const moves = {
      ArrowDown: () => (current += 1),
      ArrowUp: () => (current -= 1),
      PageDown: () => (current += screen),
      PageUp: () => (current -= screen),
      Home: () => (current = 0),
      End: () => (current = all.length - 1),
      ArrowRight: () => (row.kind === "folder" && !row.open ? act(row) : (current += 1)),
      ArrowLeft: () => {
        if (row.kind === "folder" && row.open) turn(row);
        else while (current > 0 && /** @type {Row} */ (all[current]).depth >= row.depth) current -= 1;
      },
      Enter: () => act(row),
      " ": () => act(row),
    };
    const move = moves[event.key];
    if (!move) return;
    event.preventDefault();
    event.stopPropagation();
    move();
    current = Math.max(0, Math.min(all.length - 1, current));
    list.reveal(current);
    list.node.setAttribute("aria-activedescendant", `row-${current}`);
  }

  return {
    node: list.node,
    /**
     * Reloads the tree at a revision, with all keys that the user can read or with those under a prefix.
     * @param {{ revision: string, separator: string, prefix: string }} what
     */
    show(what) {
      ({ revision, separator } = what);
      generation += 1;
      uncounted.clear();
      sought = missed ?? shown;
      missed = null;
      current = 0;
      const begin = (/** @type {Span & { prefix?: boolean }} */ span) =>
        /** @type {Row} */ ({ kind: "more", depth: 0, key: "", prefix: "", span, text: "Loading …" });
      const { spans } = facts();
      if (what.prefix) all = [begin(startingWith(what.prefix))];
      else if (spans.length === 0) all = [{ kind: "note", depth: 0, key: "", prefix: "", text: "This user cannot read any keys." }];
      else if (spans.length === 1 && spans[0]?.from === "\0") all = [begin(everything())];
      else {
        // The ranges that the user's roles grant become the roots of the tree.
        all = spans.map((span) => {
          const isKey = span.to === "";
          return { kind: isKey ? "key" : "folder", depth: 0, key: span.prefix || isKey ? span.from : "", prefix: "", span, ...label(span) };
        });
      }
      list.node.scrollTop = 0;
      list.resize(all.length);
    },
    /** @param {Octets} key */
    mark(key) {
      sought = shown = key;
      list.redraw();
      seek();
    },
    focus: () => list.node.focus(),
  };
}

/** @param {Span & { prefix: boolean }} span */
function label(span) {
  if (span.prefix || span.to === "") return {};
  return { text: span.to === "\0" ? `from ${String(span.from)} onwards` : `${String(span.from)} … ${String(span.to)}` };
}

/**
 * Returns the range of all keys with this prefix. To get the end of the range, trailing 0xff bytes are dropped and the last byte is incremented.
 * @param {Octets} prefix
 * @returns {Span & { prefix: boolean }}
 */
export function startingWith(prefix) {
  const bytes = toBytes(prefix);
  if (bytes.length === 0) return { from: "\0", to: "\0", prefix: false };
  const end = bytes.slice(0, bytes.findLastIndex((byte) => byte < 0xff) + 1);
  if (end.length === 0) return { from: prefix, to: "\0", prefix: true };
  end[end.length - 1] = /** @type {number} */ (end.at(-1)) + 1;
  return { from: prefix, to: fromBytes(end), prefix: true };
}
