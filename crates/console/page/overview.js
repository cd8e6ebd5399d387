// The view "Overview": which cluster this is, whether it is healthy, how full and how busy it is, and what can be restored.

import { backupVerdict } from "./backups.js";
import { count, size } from "./bytes.js";
import { Refusal, call } from "./calls.js";
import { findingCard } from "./doctor.js";
import { fill, h } from "./dom.js";
import { outageNote } from "./outage.js";
import { tolerance } from "./quorum.js";
import { facts, foundBackups, problem } from "./session.js";
import { loadCharts, record, trafficCharts } from "./traffic.js";
import { verdict } from "./verdict.js";

/** @import { Child } from "./dom.js" */
/** @import { Overview, OverviewMember, TopReport } from "./types.d.ts" */

const REFRESH_MS = 10_000;
/** A rate needs two samples, so the first ones follow each other sooner. */
const FIRST_REFRESH_MS = 2_000;
const FIRST_SAMPLES = 3;

/** @type {Record<Overview["health"], ["good" | "warn" | "bad", string]>} */
const HEALTH = {
  healthy: ["good", "Healthy"],
  warning: ["warn", "Serving, with warnings"],
  unhealthy: ["bad", "Unhealthy"],
  unavailable: ["bad", "Unavailable"],
  unknown: ["warn", "Unknown"],
};

/** The labels of the states whose names in JSON are not plain words. @type {Record<string, string>} */
const STATES = { sound: "healthy", "no-leader": "without a leader", "not-ready": "not ready" };

/** @param {HTMLElement} main */
export function overview(main) {
  const place = h("div", { class: "stack wide", "aria-busy": "true" }, h("p", { class: "soft waiting" }, "Loading …"));
  const load = h("section", { class: "card traffic", "aria-label": "Load", hidden: true });
  const sections = [heading, verdicts, memberTable, problems, totals, traffic, notes].map((draw) => ({ draw, node: h("div", { class: "contents" }) }));
  let isClosed = false;
  let isBusy = false;
  let timer = 0;
  /** False while a request for the load runs, and after the user was refused. */
  let mayAskForLoad = true;

  /** Redraws only the sections that have changed, so that the user keeps the focus and any selected text. @param {Overview} found */
  function show(found) {
    for (const { draw, node } of sections) {
      const drawn = h("div", { class: "contents" }, draw(found));
      if (!drawn.isEqualNode(node)) fill(node, [...drawn.children]);
    }
    if (!sections[0]?.node.isConnected) fill(place, sections.map(({ draw, node }) => [node, draw === traffic && load]));
  }

  /** Shows the history that the members keep, unless none of them reports. The overview does not wait for it. */
  async function pollLoad() {
    if (!mayAskForLoad) return;
    mayAskForLoad = false;

    try {
      /** @type {{ report: TopReport }} */
      const { report } = await call("top", { by: "call", sort: "weight", seconds: 5 });
      fill(load, loadCharts(report));
      load.hidden = report.members.length === 0;
      mayAskForLoad = true;
    } catch (error) {
      load.hidden = true;
      mayAskForLoad = !(error instanceof Refusal && error.code === "denied");
    }
  }

  async function poll() {
    if (document.hidden || isClosed || isBusy) return;
    isBusy = true;
    clearTimeout(timer);
    let delay = REFRESH_MS;
    void pollLoad();

    try {
      /** @type {Overview} */
      const found = await call("overview");
      if (isClosed) return;
      if (record(found) < FIRST_SAMPLES) delay = FIRST_REFRESH_MS;
      show(found);
      if (found.backup.archives.length > 0) foundBackups();
    } catch (error) {
      // Replace the overview with the error, so that an outdated "Healthy" does not stay on the screen.
      if (!isClosed) fill(place, problem(error, refresh));
    } finally {
      isBusy = false;
      place.ariaBusy = null;
      timer = setTimeout(refresh, delay);
    }
  }

  const refresh = () => void poll();
  document.addEventListener("visibilitychange", refresh);
  fill(main, place);
  refresh();
  return () => {
    isClosed = true;
    clearTimeout(timer);
    document.removeEventListener("visibilitychange", refresh);
  };
}

/** @param {Overview} found */
function heading({ name, id }) {
  // The page's header already shows a name that consists of the ID.
  const isNamed = name !== `Cluster ${id}`;
  const title = (isNamed && (name ?? facts().name)) || "Overview";
  const identity = id && isNamed && ["Cluster ID ", h("span", { class: "mono" }, id), ". "];
  return h("div", { class: "row" }, h("h1", { class: "grow breaks" }, title), h("p", { class: "soft" }, identity, `Checked at ${new Date().toLocaleTimeString()}.`));
}

/**
 * @param {Overview} found
 * @returns {["good" | "warn" | "bad", string]}
 */
function healthTitle({ health, cluster_writes, alarm, members }) {
  if (alarm && cluster_writes.accepted === false) return ["bad", `Refuses writes: ${alarm} alarm`];
  if (health !== "unhealthy" || !cluster_writes.accepted) return HEALTH[health];

  const [first, ...others] = members.filter(({ state }) => state !== "sound" && state !== "unknown");
  if (!first) return ["warn", "Degraded"];
  return ["warn", others.length === 0 ? `Degraded: ${first.name} is ${STATES[first.state] ?? first.state}` : `Degraded: ${others.length + 1} members have faults`];
}

/** @param {Overview} found */
function verdicts(found) {
  const quorum = tolerance(found);
  return h(
    "div",
    { class: "cards" },
    verdict("Health", ...healthTitle(found), h("p", {}, found.cluster_writes.text)),
    found.id !== null && found.toleranceKnown
      ? verdict("Fault tolerance", quorum.level, quorum.title, h("p", {}, quorum.detail))
      : verdict("Fault tolerance", "none", "Unknown", h("p", {}, "The state of some members or links could not be read.")),
    backupVerdict(found.backup, facts().backups && [" ", h("a", { href: "#backups", title: "Shortcut: b" }, "Backups by member")]),
  );
}

/** @param {Overview} found */
const problems = ({ findings }) => findings.map(findingCard);

/** Returns the bytes that count against the quota: etcd counts its whole file, and retcd the part in use. @param {OverviewMember} member */
const countedBytes = ({ product, usedBytes, fileBytes }) => (product === "retcd" ? usedBytes : fileBytes) ?? 0;

/** @param {OverviewMember} member */
function quotaUse(member) {
  const { fileBytes, quota, quotaPercent } = member;
  if (fileBytes === null) return "unknown";

  const counted = size(countedBytes(member));
  if (quota === null) return `${counted}, quota unknown`;
  return quotaPercent === null ? `${counted}, no quota` : `${counted} of ${size(quota)} (${quotaPercent} %)`;
}

/** @param {Overview} found */
function totals({ members }) {
  const share = (/** @type {OverviewMember} */ member) => countedBytes(member) / (member.quota ?? Infinity);
  const [fullest] = members.filter(({ fileBytes }) => fileBytes !== null).toSorted((one, other) => share(other) - share(one));
  const [newest] = members.flatMap(({ figures }) => figures ?? []).toSorted((one, other) => Number(other.keys !== null) - Number(one.keys !== null) || Number(other.revision) - Number(one.revision));
  if (!fullest || !newest) return null;

  /** @type {(label: string, value: string, detail: Child) => HTMLElement} */
  const total = (label, value, detail) => h("section", { class: "card stack figure", "aria-label": label }, h("p", { class: "soft" }, label), h("h2", {}, value), detail);
  const note = (/** @type {string} */ text) => h("p", { class: "soft" }, text);
  const meter = fullest.quotaPercent !== null && h("meter", { value: share(fullest), low: 0.8, high: 0.95, optimum: 0, "aria-label": `Quota used on ${fullest.name}` });
  return h(
    "div",
    { class: "cards" },
    total("Database size and quota", quotaUse(fullest), meter),
    newest.keys === null ? total("Keys", "unknown", note("No member serves /metrics on its client port.")) : total("Keys", count(newest.keys), null),
    total("Revision", count(newest.revision), null),
  );
}

/** @param {Overview} found */
const traffic = ({ id }) => id !== null && h("section", { class: "card traffic", "aria-label": "Traffic" }, trafficCharts());

/** @param {Overview} found */
function memberTable({ members }) {
  const headings = ["Member", "Role", "State", "Runs", "Database"].map((title) => h("th", {}, title));
  const rows = members.toSorted((one, other) => one.name.localeCompare(other.name, "en", { numeric: true })).map(row);
  return rows.length > 0 && h("div", { class: "card table" }, h("table", { class: "folds members" }, h("thead", {}, h("tr", {}, headings)), h("tbody", {}, rows)));
}

/** @param {OverviewMember} member */
function row(member) {
  const { name, role, state, text, outage, product, productVersion, version } = member;
  const level = { sound: "good", unknown: "warn" }[state] ?? "bad";
  const runs = product === null ? "unknown" : [`${product} ${productVersion}`, product === "retcd" && h("span", { class: "soft" }, ` as etcd ${version}`)];
  return h(
    "tr",
    {},
    h("td", { class: "breaks" }, name),
    h("td", {}, version === null && role !== "learner" ? "unknown" : role),
    h("td", {}, h("span", { class: `tag ${level}` }, STATES[state] ?? state), outage && outageNote(outage), state !== "sound" && h("p", { class: "soft" }, text)),
    h("td", { class: "alone", "data-title": "Runs" }, runs),
    h("td", { class: "alone", "data-title": "Database" }, quotaUse(member)),
  );
}

/** @param {Overview} found */
function notes({ unseen }) {
  return [
    unseen.map(({ what, why }) => h("p", { class: "note warn" }, `Not checked: ${what}: ${why}`)),
    h("p", { class: "soft" }, "The ", h("a", { href: "#doctor" }, "doctor"), " also checks disks, the network, peer certificates and data consistency."),
  ];
}
