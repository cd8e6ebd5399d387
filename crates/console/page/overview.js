// The view "Overview": which cluster this is, whether it is healthy, and what can be restored.

import { backupVerdict } from "./backups.js";
import { size } from "./bytes.js";
import { call } from "./calls.js";
import { findingCard } from "./doctor.js";
import { fill, h } from "./dom.js";
import { tolerance } from "./quorum.js";
import { facts, foundBackups, problem } from "./session.js";
import { verdict } from "./verdict.js";

/** @import { Overview } from "./types.d.ts" */

const REFRESH_MS = 10_000;

/** @type {Record<Overview["health"], ["good" | "warn" | "bad", string]>} */
const HEALTH = {
  healthy: ["good", "Healthy"],
  warning: ["warn", "Serving, with warnings"],
  unhealthy: ["bad", "Unhealthy"],
  unavailable: ["bad", "Unavailable"],
  unknown: ["warn", "Unknown"],
};

/** @param {HTMLElement} main */
export function overview(main) {
  const place = h("div", { class: "stack wide", "aria-busy": "true" }, h("p", { class: "soft waiting" }, "Loading …"));
  let isClosed = false;
  let isBusy = false;
  /**
   * The server response that is currently displayed. If the next poll returns the same response, nothing is redrawn, so
   * the user keeps the focus and any selected text.
   */
  let shown = "";
  const checked = h("span", {});
  const backup = h("div", { class: "contents" });

  async function poll() {
    if (document.hidden || isClosed || isBusy) return;
    isBusy = true;
    try {
      /** @type {Overview} */
      const found = await call("overview");
      if (isClosed) return;
      const answer = JSON.stringify({ ...found, backup: null });
      if (answer !== shown) fill(place, draw(found, checked, backup));
      shown = answer;
      fill(checked, `Checked at ${new Date().toLocaleTimeString()}.`);
      fill(backup, backupVerdict(found.backup));
      if (found.backup.archives.length > 0) foundBackups();
    } catch (error) {
      // Replace the overview with the error, so that an outdated "Healthy" does not stay on the screen. Clearing
      // `shown` makes the next successful poll redraw it.
      shown = "";
      if (!isClosed) fill(place, problem(error, () => void poll()));
    } finally {
      isBusy = false;
      place.ariaBusy = null;
    }
  }

  const refresh = () => void poll();
  const timer = setInterval(refresh, REFRESH_MS);
  document.addEventListener("visibilitychange", refresh);
  fill(main, place);
  refresh();
  return () => {
    isClosed = true;
    clearInterval(timer);
    document.removeEventListener("visibilitychange", refresh);
  };
}

/**
 * @param {Overview} found
 * @param {HTMLElement} checked the time of the last check
 * @param {HTMLElement} backup the backup verdict
 */
function draw({ name, id, health, cluster_writes, voters, available, toleranceKnown, members, findings, unseen }, checked, backup) {
  const [level, title] = HEALTH[health];
  const quorum = tolerance(voters, available);
  const isKnown = id !== null && voters > 0;
  return [
    h("div", { class: "row" }, h("h1", { class: "grow breaks" }, name ?? facts().name ?? "Overview"), h("p", { class: "soft" }, id && ["Cluster ID ", h("span", { class: "mono" }, id), ". "], checked)),
    h(
      "div",
      { class: "cards" },
      verdict("Health", level, title, h("p", {}, cluster_writes.text)),
      isKnown && toleranceKnown ? verdict("Fault tolerance", quorum.level, quorum.title, h("p", {}, quorum.detail)) : verdict("Fault tolerance", "none", "Unknown", h("p", {}, "The state of some members or links could not be read.")),
      backup,
    ),
    isKnown && h("div", { class: "card table" }, h("table", {}, h("thead", {}, h("tr", {}, ["Member", "Role", "State", "Runs", "Quota used"].map((heading) => h("th", {}, heading)))), h("tbody", {}, members.toSorted((one, other) => one.name.localeCompare(other.name, "en", { numeric: true })).map(row)))),
    findings.map(findingCard),
    unseen.map(({ what, why }) => h("p", { class: "note warn" }, `Not checked: ${what}: ${why}`)),
    h("p", { class: "soft" }, "The ", h("a", { href: "#doctor" }, "doctor"), " also checks disks, the network, peer certificates and data consistency."),
  ];
}

/** @param {Overview["members"][number]} member */
function row({ name, role, state, text, product, productVersion, version, quotaPercent, quota }) {
  const level = { sound: "good", unknown: "warn" }[state] ?? "bad";
  const cells = [
    version === null && role !== "learner" ? "unknown" : role,
    [h("span", { class: `tag ${level}` }, state), state !== "sound" && h("p", { class: "soft" }, text)],
    product === null ? "unknown" : [`${product} ${productVersion}`, product === "retcd" && h("span", { class: "soft" }, ` as etcd ${version}`)],
    quota === null ? "unknown" : quotaPercent === null ? "no quota" : `${quotaPercent} % of ${size(quota)}`,
  ];
  return h("tr", {}, h("td", { class: "breaks" }, name), cells.map((cell) => h("td", {}, cell)));
}
