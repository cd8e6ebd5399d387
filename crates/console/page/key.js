// The pane that shows one key and offers the actions on it.

import { count, identity, size } from "./bytes.js";
import { call } from "./calls.js";
import { command, keyWords } from "./command.js";
import { notify } from "./dialogs.js";
import { fill, h } from "./dom.js";
import { askToLeave, editor } from "./editor.js";
import { history } from "./history.js";
import { shortcut } from "./keyboard.js";
import { watch } from "./live.js";
import { name, plainName } from "./names.js";
import { proposeDelete, proposeRename } from "./proposals.js";
import { load } from "./session.js";
import { mayWrite, only } from "./spans.js";
import { valueView } from "./value.js";

/** @import { Entry, Octets } from "./types.d.ts" */

/**
 * @param {object} options
 * @param {() => void} options.close returns to the key tree on narrow screens
 * @param {() => void} options.changed called after a key was written or deleted
 * @param {(key: Octets) => void} options.open
 */
export function keyPane({ close, changed, open }) {
  const node = h("section", { class: "detail", "aria-label": "Key" });
  /** @type {(() => void)[]} */
  let ends = [];
  let isChanged = () => false;
  /** Increases whenever the pane's content is replaced, so that late responses for earlier content are ignored. */
  let turn = 0;

  /** Asks for confirmation if there is unsaved input. Returns whether the content may be replaced. */
  const isFree = async () => !isChanged() || (await askToLeave());
  /** @param {() => void} act */
  const ifFree = (act) => async () => {
    if (await isFree()) act();
  };

  function leave() {
    turn += 1;
    for (const end of ends) end();
    ends = [];
    isChanged = () => false;
  }

  /** @param {Omit<Parameters<typeof editor>[0], "until">} options */
  function write(options) {
    const writing = editor({ ...options, until: (end) => ends.push(end) });
    isChanged = writing.isChanged;
    const stay = (/** @type {BeforeUnloadEvent} */ event) => void (isChanged() && event.preventDefault());
    addEventListener("beforeunload", stay);
    ends.push(() => removeEventListener("beforeunload", stay));
    return writing.node;
  }

  /**
   * @param {Octets} key
   * @param {boolean} [reveal]
   * @param {string} [at] the revision to show, if not the latest
   */
  function show(key, reveal = false, at = "") {
    leave();
    node.hidden = false;
    const mine = turn;
    const isWanted = () => mine === turn;
    void load(node, async () => {
      /** @type {{ entry: Entry | null, now: string, stale: string | null }} */
      const { entry, now, stale } = await call("get", at ? { key, reveal, revision: at } : { key, reveal });
      if (!isWanted()) return null;
      const past = at && h("p", { class: "note row" }, h("span", { class: "grow" }, `Showing revision ${count(at)}.`), h("button", { onclick: ifFree(() => show(key, reveal)) }, "Show current value"));
      if (!entry) return gone(key, past);

      const notice = h("div", { class: "note warn row", role: "status", hidden: true });
      ends.push(
        watch("key", only(key), now, ({ changes, ended }) => {
          const last = changes?.at(-1);
          if (!last && !ended) return;
          notice.hidden = false;
          fill(
            notice,
            last ? (last.deleted ? "This key has been deleted since you opened it." : `This key has changed since you opened it, at revision ${count(last.revision)}.`) : `Live updates stopped: ${ended}`,
            h("button", { onclick: ifFree(() => show(key, reveal)) }, "Show current value"),
          );
        }),
      );
      const old = stale && h("p", { class: "note warn" }, "This value may be stale. ", stale);
      return [head(entry, at || now, reveal), old, past, notice, read(entry, at)];
    }, isWanted);
  }

  /**
   * @param {Octets} key
   * @param {import("./dom.js").Child} [note]
   */
  function gone(key, note) {
    return [
      h("header", { class: "row" }, back(), h("h1", { class: "grow mono" }, name(key))),
      note,
      h("div", { class: "empty" }, h("h2", {}, "Key not found"), h("p", {}, "If it was deleted, you can restore it in ", h("a", { href: `#changes/${encodeURIComponent(identity(key))}` }, "Changes"), " until the history is compacted.")),
    ];
  }

  const back = () => h("button", { class: "quiet back", onclick: ifFree(close), "aria-label": "Back to the keys" }, "← Keys");

  /**
   * @param {Entry} entry
   * @param {string} now the revision at which it was read
   * @param {boolean} reveal whether the user has asked to see a Secret's value
   */
  function head(entry, now, reveal) {
    const body = () => /** @type {HTMLElement} */ (node.querySelector(".body"));
    const actions = [];
    const edit = ifFree(() => {
      const done = () => {
        changed();
        show(entry.key, reveal);
      };
      body().replaceWith(write({ entry, done, cancel: () => show(entry.key, reveal) }));
    });
    const old = ifFree(() => void load(body(), () => history(entry, now, reveal, () => show(entry.key, reveal))));
    // Kubernetes objects cannot be edited here, because that would bypass the API server's validation.
    const isKubernetes = Boolean(entry.kind.kubernetes || entry.kind.encrypted);
    const isWritable = mayWrite(only(entry.key));
    if (isWritable && entry.value !== null && entry.kind.isText !== false && !isKubernetes) {
      actions.push(h("button", { class: "main", onclick: edit, title: "Shortcut: e" }, "Edit"));
      ends.push(shortcut("e", "Edit the key", edit));
    }
    actions.push(h("button", { onclick: old, title: "Shortcut: h" }, "History"));
    ends.push(shortcut("h", "Show the key's history", old));
    if (isWritable) {
      // Do not offer to rename Kubernetes objects. Kubernetes finds an object by its etcd key, and also needs the
      // original key to decrypt an encrypted value.
      if (!isKubernetes) actions.push(h("button", { onclick: () => void rename(entry) }, "Rename"));
      actions.push(h("button", { class: "danger", onclick: () => void remove(entry) }, "Delete"));
    }
    return h(
      "header",
      { class: "stack" },
      h("div", { class: "row" }, back(), h("h1", { class: "grow mono" }, entry.key === "" ? "(no name)" : name(entry.key))),
      h(
        "div",
        { class: "row" },
        h("span", { class: "tag", title: "Revision of the last change" }, `revision ${count(entry.revision)}`),
        h("span", { class: "tag", title: `Created at revision ${entry.created}` }, `version ${count(entry.version)}`),
        h("span", { class: "tag" }, size(entry.size)),
        entry.lease && h("a", { class: "tag", href: "#leases", title: "The key is deleted when this lease expires" }, `lease ${entry.lease}`),
        entry.kind.kubernetes && h("span", { class: "tag", title: entry.kind.isWhole === false ? "Some fields are unknown to this version of the console and are shown by their protobuf numbers" : "A Kubernetes object" }, entry.kind.kubernetes),
        h("span", { class: "grow" }),
        h("div", { class: "row" }, actions),
      ),
    );
  }

  /**
   * @param {Entry} entry
   * @param {string} at
   */
  function read(entry, at) {
    const shown = command("get", ...(at ? [`--rev=${at}`] : []), ...keyWords(entry.key));
    if (entry.hidden) {
      const reveal = h("button", { onclick: () => show(entry.key, true, at) }, "Show the value");
      return h("div", { class: "body stack" }, h("div", { class: "empty" }, h("h2", {}, "Kubernetes Secret"), h("p", {}, "The value is hidden by default."), h("p", { class: "row middle" }, reveal)), shown);
    }
    return h("div", { class: "body stack" }, valueView(entry), shown);
  }

  /** @param {Entry} entry */
  async function rename(entry) {
    const to = await proposeRename(entry);
    if (to === null) return;

    notify("Renamed.");
    changed();
    open(to);
  }

  /** @param {Entry} entry */
  async function remove(entry) {
    const outcome = await proposeDelete(entry);
    if (!outcome) return;
    if (outcome.conflict) {
      notify("Nothing was deleted: the key has changed since you read it. Check its current value.", "bad");
      return show(entry.key);
    }
    notify(["Deleted ", plainName(entry.key), entry.lease ? "." : ". You can restore it on the Changes page until the history is compacted."]);
    changed();
    leave();
    fill(node, gone(entry.key));
  }

  return {
    node,
    show,
    leave,
    /** Whether the pane's content may be replaced. */
    isFree,
    /** Shows the form for a new key. @param {string} start the initial name */
    create(start) {
      leave();
      node.hidden = false;
      fill(
        node,
        h("header", { class: "row" }, back(), h("h1", {}, "New key")),
        write({
          start,
          done: (key) => {
            leave();
            changed();
            open(key);
          },
          cancel: close,
        }),
      );
    },
  };
}
