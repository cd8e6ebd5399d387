// The view "Leases": each lease's TTL and keys, and the holders of locks and elections.

import { count, identity } from "./bytes.js";
import { call } from "./calls.js";
import { command, done, line } from "./command.js";
import { ask } from "./dialogs.js";
import { fill, h } from "./dom.js";
import { name, plainName } from "./names.js";
import { attempt, facts, load } from "./session.js";

/** @import { Holder, Lease, Leases, Locks, Octets } from "./types.d.ts" */

/** @param {HTMLElement} main */
export function leases(main) {
  const [list, locks] = [h("div", { class: "stack" }), h("div", { class: "stack" })];
  /**
   * The elements that count down a lease's remaining TTL. Each maps to the granted TTL and to the expiry time that was
   * computed when the lease was read.
   * @type {Map<HTMLElement, { end: number, granted: number }>}
   */
  const clocks = new Map();
  const again = () => {
    clocks.clear();
    void load(list, () => leaseList(null));
    void load(locks, lockList);
  };

  /** @param {number} seconds @param {number} granted */
  function clock(seconds, granted) {
    const node = h("span", { class: "clock" });
    clocks.set(node, { end: Date.now() + seconds * 1_000, granted });
    tick(node);
    return node;
  }

  /** @param {HTMLElement} node */
  function tick(node) {
    const { end, granted } = /** @type {{ end: number, granted: number }} */ (clocks.get(node));
    const left = Math.ceil((end - Date.now()) / 1_000);
    // The page is not notified when a client renews a lease. When the countdown reaches zero, the lease may therefore
    // have expired or have been renewed.
    fill(node, left > 0 ? `${left} s` : "expired or renewed");
    node.classList.toggle("problem", left > 0 && left <= granted / 4);
  }
  const timer = setInterval(() => [...clocks.keys()].forEach(tick), 1_000);

  /** @param {string | null} after */
  async function leaseList(after) {
    /** @type {Leases} */
    const page = await call("leases", { after });
    const rows = h("tbody", {}, page.leases.map(leaseRow));
    const more = h("div", { class: "stack" });
    const { next } = page;
    if (next) fill(more, h("button", { onclick: () => void load(more, () => leaseList(next)) }, "More"));
    if (page.count === 0) return h("p", { class: "soft" }, "There are no leases.");
    return [h("div", { class: "card table" }, h("table", { class: "folds" }, h("thead", {}, h("tr", {}, ["Lease", "Remaining TTL", "Granted TTL", "Attached keys", ""].map((title) => h("th", {}, title)))), rows)), more];
  }

  /** @param {Lease} lease */
  function leaseRow(lease) {
    if (lease.problem) return h("tr", {}, h("td", { class: "mono" }, lease.id), h("td", { class: "problem", colspan: 4 }, lease.problem));
    const renew = async () => {
      if (await attempt(() => call("change/renew", { id: lease.id }), done("Renewed once.", line(["lease", "keep-alive", "--once", lease.id])))) again();
    };
    const revoke = async () => {
      const isDone = await ask({
        title: "Revoke this lease?",
        body: [h("p", {}, `This immediately deletes ${count(lease.keyCount)} attached ${lease.keyCount === 1 ? "key" : "keys"}.`), command("lease", "revoke", lease.id)],
        action: "Revoke",
        danger: true,
        work: () => call("change/revoke", { id: lease.id, count: lease.keyCount }),
      });
      if (isDone) again();
    };
    return h(
      "tr",
      {},
      h("td", { class: "mono" }, lease.id),
      h("td", { "data-title": "remaining" }, clock(lease.seconds, lease.granted)),
      h("td", { "data-title": "granted" }, `${lease.granted} s`),
      h("td", { class: "alone" }, lease.keys.map((key) => h("div", {}, link(key))), lease.keyCount > lease.keys.length && h("span", { class: "soft" }, `and ${count(lease.keyCount - lease.keys.length)} more`)),
      h("td", { class: "number" }, !facts().readOnly && [h("button", { onclick: () => void renew() }, "Renew"), " ", h("button", { class: "danger", onclick: () => void revoke() }, "Revoke")]),
    );
  }

  async function lockList() {
    /** @type {Locks} */
    const { locks, looked, denied, count: all } = await call("locks");
    const holder = (/** @type {Holder} */ { key, lease, seconds }, /** @type {number} */ place) =>
      h("li", {}, h("span", { class: `tag ${place === 0 ? "good" : ""}` }, place === 0 ? "holder" : "waiting"), " ", h("span", { class: "mono", title: plainName(key) }, `lease ${lease}`), " ", clock(seconds, seconds));
    return [
      locks.length === 0 && denied === 0 && looked === all && h("p", { class: "soft" }, "There are no active locks or elections."),
      denied > 0 && h("p", { class: "soft" }, `${count(denied)} ${denied === 1 ? "lease has" : "leases have"} keys that you do not have permission to read.`),
      h("div", { class: "cards" }, locks.map(({ name: lock, holders }) => h("div", { class: "card stack" }, h("h3", { class: "mono" }, name(lock)), h("ol", { class: "plain stack" }, holders.map(holder))))),
      looked < all && h("p", { class: "soft" }, `Checked only the first ${count(looked)} of ${count(all)} leases.`),
    ];
  }

  const seconds = h("input", { type: "number", min: 1, value: 60, "aria-label": "Seconds" });
  const grant = h("form", { class: "row" }, h("span", { class: "narrow-field" }, seconds), h("span", { class: "soft" }, "seconds"), h("button", {}, "Grant a lease"));
  grant.addEventListener("submit", async (event) => {
    event.preventDefault();
    if (await attempt(() => call("change/grant", { seconds: seconds.valueAsNumber }), done("Granted.", line(["lease", "grant", seconds.value])))) again();
  });
  fill(
    main,
    h(
      "div",
      { class: "stack wide" },
      h("div", { class: "row" }, h("h1", { class: "grow" }, "Leases"), !facts().readOnly && grant, h("button", { onclick: again }, "Refresh")),
      list,
      h("h1", {}, "Locks and elections"),
      locks,
      command("lease", "list"),
    ),
  );
  again();
  return () => clearInterval(timer);
}

/** @param {Octets} key */
const link = (key) => h("a", { class: "mono", href: `#keys/${encodeURIComponent(identity(key))}` }, name(key));
