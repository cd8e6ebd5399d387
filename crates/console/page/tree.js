// The key tree. Folders end at the separator, each level is loaded in pages, and only visible rows are DOM elements.

import { withoutPrefix, count, identity } from "./bytes.js";
import { Refusal, call } from "./calls.js";
import { h } from "./dom.js";
import { nameAmong, plainName } from "./names.js";
import { rows } from "./rows.js";
import { message, retryAfterSilence } from "./session.js";
import { compare, contains, inWords, isEverything, nothingReadable, readable } from "./spans.js";

/** @import { Children, Octets, Span } from "./types.d.ts" */

/**
 * A row of the tree. A `more` row is a placeholder that loads the next page when it is scrolled into view. A `gap`
 * row stands for keys that were skipped on the way to a later key, and loads them when it is clicked.
 * @typedef {object} Row
 * @property {"folder" | "key" | "more" | "gap" | "note"} kind
 * @property {number} depth
 * @property {Octets} key the key, or a folder's prefix
 * @property {Octets} prefix the parent's prefix, which is omitted from the label
 * @property {Span} [span]
 * @property {boolean} [open]
 * @property {number | null} [count]
 * @property {string | null} [lease]
 * @property {Octets | null} [after]
 * @property {import("./dom.js").Child} [text]
 * @property {boolean} [busy]
 * @property {Row | false} [retry] replaces a note about a failed request when the cluster responds again
 */

const HEIGHT = 28;
/** The number of folders whose keys are counted in one call. */
const COUNTS = 24;

/**
 * @param {object} options
 * @param {(key: Octets) => void} options.choose called when a key is opened
 * @param {(span: Span, prefix: Octets) => void} options.chooseFolder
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
      h("span", { class: "label", title: row.text ? null : plainName(row.key) }, label(index)),
      row.lease && h("span", { class: "tag", title: `Attached to lease ${row.lease}` }, "lease"),
      row.kind === "folder" && h("span", { class: "count" }, row.count === null || row.count === undefined ? "" : count(row.count)),
    );
  }

  /** @param {number} index */
  function label(index) {
    const row = /** @type {Row} */ (all[index]);
    if (row.text) return h("span", { class: "cut" }, row.text);

    const own = withoutPrefix(row.key, row.prefix);
    const neighbours = [all[index - 1], all[index + 1]].flatMap((other) => (other?.depth === row.depth && !other.text ? [withoutPrefix(other.key, other.prefix)] : []));
    return own === "" ? h("span", { class: "odd" }, "(no name)") : nameAmong(own, neighbours);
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
   * @param {Octets | null} [skipTo] a later key at which to start the page
   */
  async function page(more, skipTo = null) {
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
        after: skipTo ?? more.after ?? null,
      });
      next = entries.map((entry) => {
        const shared = { depth: more.depth, prefix: more.prefix };
        if ("folder" in entry) return { ...shared, kind: "folder", key: entry.folder, span: entry.span };
        return { ...shared, kind: "key", key: entry.key, lease: entry.lease };
      });
      if (after !== null) next.push({ ...more, after, busy: false });
      else if (next.length === 0 && !more.after) next.push({ ...more, kind: "note", text: "No keys here." });
      if (skipTo !== null) next.unshift(...gapBefore(skipTo, more, next[0]));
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

  /** Takes one step towards showing the key in `sought`: expands the folder or loads the page that contains it. */
  function seek() {
    const key = sought;
    if (key === null) return;

    const place = all.findLastIndex((row) => leadsTo(row, key));
    const row = all[place];
    if (row?.kind === "more" || row?.kind === "gap") {
      // Skip the pages in between, which could hold a million keys.
      if (!row.busy) void page(row, row.after ? key : null);
    } else if (row?.kind === "folder" && !row.open) {
      turn(row);
      seek();
    } else {
      sought = null;
      if (!row) return;
      if (identity(row.key) === identity(key)) current = place;
      list.reveal(place);
    }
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
      if (row.span) chooseFolder(row.span, row.key);
    } else if (row.kind === "gap") {
      if (!row.busy) void page(row);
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
      all = roots(what.prefix);
      list.node.scrollTop = 0;
      list.resize(all.length);
      seek();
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

/**
 * Returns the first rows of the tree. If the user may read only some of the keys, the readable ranges are its roots.
 * @param {string} prefix
 * @returns {Row[]}
 */
function roots(prefix) {
  const top = { depth: 0, key: "", prefix: "" };
  const spans = readable(prefix);
  const [first] = spans;
  if (!first) return [{ ...top, kind: "note", text: nothingReadable() }];
  if (spans.length === 1 && (prefix !== "" || isEverything(first))) return [{ ...top, kind: "more", span: first, text: "Loading …" }];

  return spans.map((span) => {
    if (span.to === "") return { ...top, kind: "key", key: span.from };
    return span.prefix ? { ...top, kind: "folder", key: span.from, span } : { ...top, kind: "folder", span, text: inWords(span) };
  });
}

/**
 * Returns whether a row is the key, or stands for a range that contains it.
 * @param {Row} row
 * @param {Octets} key
 */
function leadsTo(row, key) {
  if (row.kind === "key") return identity(row.key) === identity(key);
  return row.kind !== "note" && row.span !== undefined && contains({ from: row.after ?? row.span.from, to: row.span.to }, key);
}

/**
 * Returns a row for the keys that were skipped, if there can be any.
 * @param {Octets} key the key at which the page started
 * @param {Row} more the row that the page replaces
 * @param {Row | undefined} first the page's first row, which may be a folder that begins before `key`
 * @returns {Row[]}
 */
function gapBefore(key, more, first) {
  const to = first?.kind === "folder" && first.span && compare(first.span.from, key) < 0 ? first.span.from : key;
  if (!more.span || !more.after || compare(more.after, to) >= 0) return [];
  return [{ ...more, kind: "gap", span: { from: more.span.from, to }, busy: false, text: "Load the keys in between" }];
}
