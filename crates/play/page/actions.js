// The buttons that act on the selected member, on its links, and on the whole cluster.

import { h } from "./dom.js";
import { part } from "./part.js";
import { role } from "./picture.js";

/** @typedef {import("./state.js").State} State */
/** @typedef {import("./state.js").Member} Member */
/** @typedef {import("./state.js").Life} Life */

/**
 * Describes the election timer of a follower that has stopped hearing from its leader.
 * @param {Member} member
 */
function waits({ silence, election }) {
  if (silence === null || !election || silence < election / 2) return "";
  return `no heartbeat for ${(silence / 1000).toFixed(1)} s: starts an election after ${election / 1000} to ${(2 * election) / 1000} s`;
}

/** @param {(line: string) => void} execute */
export function actions(execute) {
  /**
   * @param {string} text
   * @param {string} line
   * @param {string} [kind]
   */
  const button = (text, line, kind = "") => h("button", { class: kind, title: line, "data-place": line, onclick: () => execute(line) }, text);

  const name = h("h2");
  const figures = h("p", { class: "soft" });
  const member = h("div", { class: "row" });
  const links = h("div", { class: "stack" });
  const all = h("div", { class: "row" });

  const drawName = part(name, (/** @type {string[]} */ words) => words.join(" "));
  const drawFigures = part(figures, (/** @type {string[]} */ words) => words.filter(Boolean).join(" · "));

  const drawMember = part(member, (/** @type {{ name: string, life: Life, role: string, delay: number }} */ { name, life, role, delay }) => {
    if (life === "down") return [button("Start", `start ${name}`, "main"), button("Wipe and rejoin", `wipe ${name}`), button("Remove", `remove ${name}`)];
    if (life === "paused") return [button("Resume", `resume ${name}`, "main"), button("Kill", `kill ${name}`, "danger")];
    return [
      button("Kill", `kill ${name}`, "danger"),
      button("Crash", `crash ${name}`, "danger"),
      button("Stop", `stop ${name}`),
      button("Pause", `pause ${name}`),
      button("Restart", `restart ${name}`),
      role === "follower" && button("Make leader", `lead ${name}`),
      role === "learner" && button("Promote", `promote ${name}`, "main"),
      delay > 0 ? button("Restore disk speed", `disk ${name} 0s`, "main") : button("Slow disk", `disk ${name} 1s`),
      button("Set 8 MiB quota", `restart ${name} --quota-backend-bytes=8388608`),
      button("Wipe and rejoin", `wipe ${name}`),
      button("Remove", `remove ${name}`),
    ];
  });

  const drawLinks = part(links, (/** @type {{ name: string, others: { name: string, well: boolean }[] }} */ { name, others }) =>
    others.map((other) =>
      h(
        "div",
        { class: "row" },
        h("span", { class: "to" }, `to ${other.name}`),
        other.well
          ? [
              button("Cut", `cut ${name} ${other.name}`),
              button("Cut one way", `cut ${name} to ${other.name}`),
              button("Delay 150 ms", `delay ${name} ${other.name} 150ms`),
              button("Drop 10 %", `lose ${name} ${other.name} 10%`),
            ]
          : button("Heal", `heal ${name} ${other.name}`, "main"),
      ),
    ),
  );

  const drawAll = part(all, (/** @type {{ names: string[], well: boolean }} */ { names, well }) => [
    !well && button("Heal all links", "heal", "main"),
    names.length > 2 && [
      button("Isolate the leader", "cut leader"),
      button("Partition in two", `split ${names.slice(0, Math.floor(names.length / 2)).join(" ")}`),
      button(`Delay ${names.at(-1)} by 150 ms`, `delay ${names.at(-1)} 150ms`),
    ],
    button("Add a member", "add"),
  ]);

  const node = h(
    "div",
    { class: "stack actions" },
    h("div", {}, name, figures),
    member,
    links,
    h("h3", {}, "All members"),
    all,
  );
  return {
    node,
    /**
     * @param {State} state
     * @param {Member} chosen
     */
    show(state, chosen) {
      const others = state.members.filter((other) => other.number !== chosen.number);
      const touches = (/** @type {Member} */ other) =>
        state.links.some((link) => (link.from === chosen.number && link.to === other.number) || (link.from === other.number && link.to === chosen.number));
      drawName([chosen.name, `(${role(chosen)})`]);
      drawFigures([
        chosen.vote && `voted for ${chosen.vote}`,
        waits(chosen),
        chosen.revision === "0" ? "" : `${chosen.answers ? "revision" : "last seen at revision"} ${chosen.revision}`,
        `commit index ${chosen.committed}`,
        chosen.bytes > 0 ? `${Math.ceil(chosen.bytes / 1024)} KiB` : "",
        chosen.version && `etcd ${chosen.version}`,
        ...chosen.alarms,
      ]);
      drawMember({ name: chosen.name, life: chosen.life, role: chosen.role, delay: chosen.delay });
      drawLinks({ name: chosen.name, others: others.map((other) => ({ name: other.name, well: !touches(other) })) });
      drawAll({ names: state.members.map((member) => member.name), well: state.links.length === 0 });
    },
  };
}
