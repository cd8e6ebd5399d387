// The view "Members": a table that compares the members, then each member's addresses and maintenance actions.

import { count, perSecond, size } from "./bytes.js";
import { call } from "./calls.js";
import { chart } from "./chart.js";
import { command, commandAt, done, follows, line } from "./command.js";
import { ask } from "./dialogs.js";
import { fill, h } from "./dom.js";
import { outageNote } from "./outage.js";
import { tolerance } from "./quorum.js";
import { attempt, facts, message, problem } from "./session.js";

/** @import { Figures, Member, Members, Metrics, Overview, Status } from "./types.d.ts" */

const POLL_INTERVAL = 3_000;
const QUORUM_INTERVAL = 10_000;
const SAMPLES = 60;

/** @typedef {{ at: number, status: Status | null, figures: Figures | null }} Sample */
/** @typedef {(sample: Sample) => number | null | undefined} Reading */

/** The samples of each endpoint. They are kept when the user switches views. @type {Map<string, Sample[]>} */
const samples = new Map();
/** The ID of the member that last answered at each endpoint. @type {Map<string, string>} */
const lastSeen = new Map();
/** The most recent member list. It is used when no member responds with a current list. @type {Member[]} */
let lastMembers = [];

const fact = (/** @type {string} */ name, /** @type {import("./dom.js").Child} */ value) => [h("dt", {}, name), h("dd", {}, value)];
const mono = (/** @type {string} */ text) => h("span", { class: "mono" }, text);

/** Returns the `host:port` of a URL, with localhost normalized to 127.0.0.1. @param {string} url */
const address = (url) => url.toLowerCase().replace(/^\w+:\/\//, "").replace(/\/$/, "").replace(/^localhost:/, "127.0.0.1:");

/**
 * Works out which member belongs to each endpoint, including the endpoints that do not respond.
 * @param {Status[]} endpoints
 * @param {Member[]} members
 * @returns {(Member | undefined)[]}
 */
function identify(endpoints, members) {
  const found = endpoints.map(({ endpoint, problem, member }) => {
    if (!problem) lastSeen.set(endpoint, member);
    const advertisers = members.filter(({ clientUrls }) => problem && clientUrls.some((url) => address(url) === address(endpoint)));
    return advertisers.length === 1 ? advertisers[0] : members.find(({ id }) => id === lastSeen.get(endpoint));
  });
  // If there are as many endpoints as members and only one member is still unmatched, assign it to the unmatched
  // endpoint.
  const left = members.filter((member) => !found.includes(member));
  const isDecided = left.length === 1 && endpoints.length === members.length;
  return found.map((member, place) => member ?? (isDecided && endpoints[place]?.problem ? left[0] : undefined));
}

/** Shows how many more member failures the cluster tolerates, according to the overview. */
async function quorumNote() {
  /** @type {Overview | null} */
  const found = await call("overview").catch(() => null);
  if (!found?.toleranceKnown) return h("p", { class: "note" }, "The fault tolerance is unknown. See the ", h("a", { href: "#overview" }, "overview"), ".");

  const { level, title, detail } = tolerance(found);
  return h("p", { class: `note ${level}` }, h("strong", {}, `${title}. `), detail);
}

/** @typedef {{ name: string, member: Member | undefined, status: Status | null }} Listed A member, with its endpoint's status if it has one. */

/**
 * Returns the role of a member, or why it is unknown.
 * @param {Listed} listed
 * @param {string | null} leader
 */
function roleTag({ member, status }, leader) {
  const tag = (/** @type {string} */ level, /** @type {string} */ text) => h("span", { class: `tag ${level}` }, text);
  if (!status) return tag("warn", member?.clientUrls.length ? "not reached" : "not started");
  if (status.problem) return status.denied ? tag("warn", "permission denied") : tag("bad", "no response");
  if (status.member === leader) return tag("good", "leader");
  return tag("", member?.learner ? "learner" : "follower");
}

/** The columns that compare the members that respond. @type {[string, (status: Status) => string][]} */
const COLUMNS = [
  ["Version", ({ version }) => version],
  ["Latency", ({ milliseconds }) => `${milliseconds} ms`],
  ["Raft term", ({ term }) => count(term)],
  ["Raft index", ({ index }) => count(index)],
  ["To apply", ({ index, applied }) => (BigInt(index) > BigInt(applied) ? count(String(BigInt(index) - BigInt(applied))) : "0")],
  ["Database", (status) => size(status.size)],
  ["In use", ({ used }) => size(used)],
  ["Quota", ({ quota }) => (quota > 0 ? size(quota) : "–")],
];

/**
 * @param {Listed[]} all
 * @param {string | null} leader
 */
function comparison(all, leader) {
  /** @param {Listed} listed */
  const row = (listed) => {
    const { name, status } = listed;
    const figures = status && !status.problem ? COLUMNS.map(([title, write]) => h("td", { class: "number", "data-title": title }, write(status))) : h("td", { colspan: COLUMNS.length });
    return h("tr", {}, h("td", { class: "breaks" }, name), h("td", {}, roleTag(listed, leader)), figures);
  };
  const headings = [h("th", {}, "Member"), h("th", {}, "Role"), COLUMNS.map(([title]) => h("th", { class: "number" }, title))];
  return h("div", { class: "card table" }, h("table", { class: "folds members compared", "aria-label": "Members" }, h("thead", {}, h("tr", {}, headings)), h("tbody", {}, all.map(row))));
}

/** Shows a member that has never answered the console. @param {Member} member */
function unreachedCard({ id, name, clientUrls, peerUrls, outage }) {
  const hasStarted = clientUrls.length > 0;
  return h(
    "div",
    { class: "card stack" },
    h("h2", { class: "breaks" }, name || id),
    hasStarted && outage && outageNote(outage),
    hasStarted && h("p", { class: "soft" }, "The console gets no status from this member at its client URL. The ", h("a", { href: "#overview" }, "overview"), " says whether it runs."),
    h("dl", {}, fact("Member ID", mono(id)), hasStarted && fact("Client URL", mono(clientUrls.join(", "))), fact("Peer URL", mono(peerUrls.join(", ")))),
  );
}

/** @param {HTMLElement} main */
export function cluster(main) {
  const age = h("p", { class: "soft", role: "status" });
  const place = h("div", { class: "stack", "aria-busy": "true" });
  const quorum = h("div", { class: "contents" });
  let last = 0;
  let isClosed = false;
  let busy = false;
  /** The charts start without data, so they are shown on request. */
  let showsCharts = false;

  async function poll() {
    if (document.hidden || isClosed || busy) return;
    busy = true;
    try {
      const [members, metrics] = /** @type {[Members, Metrics]} */ (await Promise.all([call("members"), call("metrics")]));
      const at = Date.now();
      for (const status of members.endpoints) {
        const figures = metrics.endpoints.find(({ endpoint }) => endpoint === status.endpoint)?.figures ?? null;
        const known = samples.get(status.endpoint) ?? [];
        samples.set(status.endpoint, [...known, { at, status: status.problem ? null : status, figures }].slice(-SAMPLES));
      }
      if (!isClosed && !isHeld()) {
        last = at;
        redraw(members);
      }
    } catch (error) {
      if (last > 0) fill(age, h("span", { class: "problem" }, `This data is out of date: ${message(error)}`));
      // Do not replace a login form, because the user may be typing a password.
      else if (!place.querySelector("form")) fill(place, problem(error, () => void poll()));
    }
    busy = false;
    place.ariaBusy = null;
  }

  /** Returns whether a redraw would disturb the user: a dialog is open, a button is pressed, or text is selected. */
  function isHeld() {
    const selection = getSelection();
    const isMarked = selection?.type === "Range" && selection.containsNode(place, true);
    return isMarked || document.querySelector("dialog[open]") !== null || place.querySelector(":active") !== null;
  }

  /** Redraws the members and preserves the focus. @param {Members} members */
  function redraw(members) {
    const stops = () => /** @type {HTMLElement[]} */ ([...place.querySelectorAll("a, button")]);
    const before = stops();
    const focused = before.findIndex((stop) => stop === document.activeElement);
    fill(place, draw(members));
    const after = stops();
    const again = after[focused];
    if (after.length === before.length && again?.textContent === before[focused]?.textContent) again?.focus({ preventScroll: true });
  }

  function showAge() {
    const seconds = Math.round((Date.now() - last) / 1_000);
    if (last === 0) return;
    const isOld = seconds > (3 * POLL_INTERVAL) / 1_000;
    place.classList.toggle("stale", isOld);
    if (isOld) fill(age, h("span", { class: "problem" }, `This data is ${count(seconds)} seconds old.`));
    else fill(age, "Refreshed every 3 seconds.");
  }
  async function pollQuorum() {
    if (!document.hidden) fill(quorum, await quorumNote());
  }

  const timers = [setInterval(() => void pollQuorum(), QUORUM_INTERVAL), setInterval(() => void poll(), POLL_INTERVAL), setInterval(showAge, 1_000)];
  const seen = () => void Promise.all([poll(), pollQuorum()]);
  document.addEventListener("visibilitychange", seen);

  /** @param {Members} found */
  function draw(found) {
    const { members: listed, endpoints, alarms } = found;
    if (listed.length > 0) lastMembers = listed;
    const members = lastMembers;
    const owners = identify(endpoints, members);
    const alive = endpoints.filter((status) => !status.problem);
    const leader = alive.find((status) => status.leader)?.leader;
    const named = (/** @type {string} */ id) => members.find((member) => member.id === id)?.name || id;
    const unseen = members.filter((member) => !owners.includes(member));
    /** @type {Listed[]} */
    const all = [
      ...endpoints.map((status, place) => ({ name: owners[place]?.name || status.endpoint, member: owners[place], status })),
      ...unseen.map((member) => ({ name: member.name || member.id, member, status: null })),
    ].sort((one, other) => one.name.localeCompare(other.name, "en", { numeric: true }));
    const toggleCharts = () => {
      showsCharts = !showsCharts;
      redraw(found);
    };
    return [
      endpoints.every((status) => status.problem && !status.denied) && h("p", { class: "note bad" }, "No member responds."),
      alive.length > 0 && !leader && h("p", { class: "note bad" }, "The cluster has no leader. Writes fail until a quorum of members is running and connected."),
      alarms.map(({ member, kind }) =>
        h("p", { class: "note bad row" }, h("span", { class: "grow" }, kind === "NOSPACE" ? `${named(member)} raised the NOSPACE alarm, so the cluster rejects writes. Raise the quota, or delete unneeded keys, compact and defragment. Then disarm the alarm.` : `${named(member)} raised the ${kind} alarm.`)),
      ),
      alarms.length > 0 && !facts().readOnly && h("p", { class: "row end" }, h("button", { onclick: () => void disarm(alarms) }, alarms.length > 1 ? "Disarm all" : "Disarm")),
      comparison(all, leader ?? null),
      members.length > 0 && alive.length > 0 && quorum,
      alive.length > 0 && h("p", { class: "row end" }, h("button", { onclick: toggleCharts, "aria-pressed": String(showsCharts) }, "Show charts")),
      h("div", { class: "cards" }, all.map(({ member, status }) => (status ? card(status, member, leader ?? null) : member && unreachedCard(member)))),
      !facts().readOnly && alive.length > 0 && maintenance(alive),
      command("endpoint", "status", "--cluster", "--write-out=table"),
    ];
  }

  /**
   * @param {Status} status
   * @param {Member | undefined} member
   * @param {string | null} leader
   */
  function card(status, member, leader) {
    const identity = member && [fact("Member ID", mono(member.id)), fact("Endpoint", mono(status.endpoint)), fact("Peer URL", mono(member.peerUrls.join(", ")))];
    const history = samples.get(status.endpoint) ?? [];
    if (status.problem) {
      return h(
        "div",
        { class: "card stack" },
        h("h2", { class: "breaks" }, member?.name || status.endpoint),
        !status.denied && member?.outage && outageNote(member.outage),
        h("p", { class: status.denied ? "soft" : "problem" }, status.problem),
        identity && h("dl", {}, identity),
      );
    }
    const isLeader = status.member === leader;
    return h(
      "div",
      { class: "card stack" },
      h("h2", { class: "breaks" }, member?.name || status.endpoint),
      status.errors.map((error) => h("p", { class: "note bad" }, error)),
      identity && h("dl", {}, identity),
      showsCharts && h("div", { class: "charts" }, charts(history)),
      !facts().readOnly &&
        h(
          "div",
          { class: "row" },
          h("button", { onclick: () => void defragment(status) }, "Defragment"),
          !isLeader && member && !member.learner && h("button", { onclick: () => void lead(member) }, "Make leader"),
        ),
    );
  }

  /** @param {Sample[]} history */
  function charts(history) {
    /** @param {Reading} read */
    const values = (read) => history.map((sample) => ({ at: sample.at, value: read(sample) ?? null }));
    /**
     * For each pair of consecutive samples, divides the increase of the counter `read` by the increase of the counter
     * `per`.
     * @param {Reading} read
     * @param {Reading} per
     */
    const ratios = (read, per) =>
      history.map((sample, place) => {
        const before = history[place - 1];
        const grown = (/** @type {Reading} */ read) => (before ? (read(sample) ?? NaN) - (read(before) ?? NaN) : NaN);
        return { at: sample.at, value: grown(read) >= 0 && grown(per) > 0 ? grown(read) / grown(per) : null };
      });
    const rates = (/** @type {Reading} */ read) => ratios(read, (sample) => sample.at / 1_000);
    const minutes = (POLL_INTERVAL * SAMPLES) / 60_000;
    const all = [
      { label: "Raft entries", points: rates((sample) => (sample.status ? Number(sample.status.index) : null)), write: perSecond },
      { label: "gRPC requests", points: rates((sample) => sample.figures?.calls), write: perSecond },
      { label: "WAL fsync, mean", points: ratios((sample) => (sample.figures?.syncSeconds ?? NaN) * 1_000, (sample) => sample.figures?.syncs), write: (/** @type {number} */ value) => `${value.toFixed(1)} ms` },
      { label: "Database in use", points: values((sample) => sample.status?.used), write: size },
      { label: "Memory", points: values((sample) => sample.figures?.memory), write: size },
    ];
    return all.filter(({ points }) => points.some(({ value }) => value !== null)).map((figure) => chart({ ...figure, minutes }));
  }

  /** @param {Status[]} alive */
  function maintenance(alive) {
    const newest = alive.reduce((most, { revision }) => (BigInt(revision) > most ? BigInt(revision) : most), 0n);
    const compact = async () => {
      const revision = h("input", { inputmode: "numeric", value: String(newest) });
      const isDone = await ask({
        title: "Compact the history?",
        body: [h("p", {}, "This permanently discards all history before this revision. Reads and watches at older revisions will fail. Current values are kept."), h("label", {}, "Revision", revision), follows([revision], () => command("compaction", revision.value))],
        action: "Compact",
        danger: true,
        work: async () => void (await call("change/compact", { revision: revision.value })),
      });
      if (isDone) void poll();
    };
    return h("div", { class: "card row" }, h("span", { class: "grow" }, "Old revisions use space until they are compacted. Defragmenting then returns that space to the file system."), h("button", { onclick: () => void compact() }, "Compact …"));
  }

  /** @param {Status} status */
  async function defragment({ endpoint, size: bytes }) {
    const isDone = await ask({
      title: "Defragment this member?",
      body: [h("p", {}, `The member may not serve requests while it rewrites its ${size(bytes)} database. Defragment one member at a time, the leader last.`), commandAt(endpoint, "defrag")],
      action: "Defragment",
      work: async () => void (await call("change/defragment", { endpoint })),
    });
    if (isDone) void poll();
  }

  /** @param {Member} member */
  async function lead(member) {
    const isDone = await ask({ title: `Make ${member.name} the leader?`, body: command("move-leader", member.id), action: "Transfer leadership", work: async () => void (await call("change/move-leader", { to: member.id })) });
    if (isDone) void poll();
  }

  /** @param {{ kind: string }[]} alarms */
  async function disarm(alarms) {
    const text = "A member's data is inconsistent with the others. Replace that member first, because the cluster accepts writes again as soon as the alarm is disarmed.";
    const isGrave = alarms.some(({ kind }) => kind !== "NOSPACE");
    if (isGrave && !(await ask({ title: "Disarm all alarms?", body: [h("p", {}, text), command("alarm", "disarm")], action: "Disarm", danger: true }))) return;
    if (await attempt(() => call("change/disarm", { kinds: alarms.map(({ kind }) => kind) }), done("Disarmed the alarms.", line(["alarm", "disarm"])))) void poll();
  }

  fill(main, h("div", { class: "stack wide" }, h("div", { class: "row" }, h("h1", { class: "grow" }, "Members"), age), place));
  fill(place, h("p", { class: "soft waiting" }, "Loading …"));
  seen();
  return () => {
    isClosed = true;
    timers.forEach(clearInterval);
    document.removeEventListener("visibilitychange", seen);
  };
}
