// The playground's page: the members, their Raft logs, a test client's writes, the event log, and the lessons. Every
// button sends a command that could also be typed in the terminal.

import { call, on, Refusal } from "./calls.js";
import { ask, notify, show } from "./dialogs.js";
import { h } from "./dom.js";
import { frame } from "./frame.js";
import { shortcut } from "./keyboard.js";
import { lessons } from "./lessons.js";
import { logs } from "./logs.js";
import { part } from "./part.js";
import { past } from "./past.js";
import { actions } from "./actions.js";
import { picture } from "./picture.js";
import { story } from "./story.js";
import { writes } from "./writes.js";

/** @typedef {import("./state.js").State} State */
/** @typedef {import("./state.js").About} About */

/** The commands that delete data, and therefore need confirmation. */
const ASKED = /^(wipe|remove|lesson)\s/;
/** The commands whose result is a report, which stays open until the user closes it. */
const REPORTS = /^(help|show|log|lessons|get)(\s|$)/;

/**
 * Returns the confirmation dialog for a command that deletes data.
 * @param {string} line
 */
function confirmation(line) {
  const [command, target] = line.split(/\s+/);
  if (command === "wipe") return { title: `Wipe ${target}?`, body: "This deletes the member's data. It then rejoins the cluster as a new member.", action: "Wipe" };
  if (command === "remove") return { title: `Remove ${target}?`, body: "This removes the member from the cluster and deletes its data.", action: "Remove" };
  const title = about.lessons.find(([name]) => name === target)?.[1] ?? target;
  return { title: `Start the lesson "${title}"?`, body: "A lesson starts a new cluster. The current members are stopped, and their data is deleted.", action: "Start lesson" };
}

/**
 * Sends a command to the playground and shows its result.
 * @param {string} typed
 */
async function execute(typed) {
  const line = typed.trim();
  if (ASKED.test(line) && !(await ask(confirmation(line)))) return;
  try {
    const answer = await call("say", { line });
    if (REPORTS.test(line)) void show(line, h("pre", { tabindex: "0" }, answer));
    // The result of `check` appears in the "Client writes" panel.
    else if (answer && line !== "check") notify(answer);
  } catch (error) {
    notify(error instanceof Refusal ? error.message : String(error), "bad");
  }
}

/** The latest state. @type {State | null} */
let state = null;
const time = past(draw);
let chosen = 1;
/** @type {Set<() => void>} */
const followers = new Set();

function draw() {
  for (const follower of followers) follower();
}

/**
 * Calls `follower` now and whenever the state changes. Returns a function that ends this.
 * @param {() => void} follower
 */
function follow(follower) {
  followers.add(follower);
  follower();
  return () => void followers.delete(follower);
}

/** @param {number} number */
function choose(number) {
  chosen = number;
  draw();
}

/**
 * @param {HTMLElement} main
 * @param {About} about
 */
function showMembers(main, about) {
  const [ring, buttons, ends, client, news, course] = [
    picture(choose),
    actions(execute),
    logs(),
    writes(execute),
    story(execute),
    lessons(about.lessons, execute),
  ];
  main.append(
    h(
      "div",
      { class: "play" },
      h("div", { class: "stack" }, h("section", { class: "card scene", "aria-label": "Members" }, ring.node, buttons.node), client.node, time.node, ends.node),
      h("div", { class: "stack" }, course.node, news.node),
    ),
  );
  return follow(() => {
    const seen = time.state();
    if (!state || !seen) return;
    const member = seen.members.find((member) => member.number === chosen) ?? seen.members[0];
    ring.show(seen, member?.number ?? 0);
    if (member) buttons.show(seen, member);
    ends.show(seen);
    client.show(seen.load);
    news.show(seen.story);
    course.show(state.lesson);
    for (const node of [buttons.node, client.node]) node.inert = time.isPast();
  });
}

/**
 * @param {HTMLElement} main
 * @param {About} about
 */
function showCommands(main, about) {
  const rows = about.commands.map(([usage, what]) => h("tr", {}, h("td", {}, h("code", {}, usage)), h("td", {}, what)));
  const example = h("pre", {}, "Loading …");
  const drawExample = part(example, (/** @type {string[]} */ urls) => `export ETCDCTL_ENDPOINTS=${urls.join(",")}\netcdctl put greeting hello`);
  main.append(
    h(
      "div",
      { class: "stack narrow" },
      h("section", { class: "card stack" }, h("h2", {}, "Connect a client"), h("p", {}, "Any etcd client works with these members:"), example),
      h(
        "section",
        { class: "card stack" },
        h("h2", {}, "Commands"),
        h("p", {}, "Every button runs one of these commands. You can also type them on the page or in the terminal, or pipe them in from a script. MEMBER is a name such as m1, or leader, follower or all."),
        h("div", { class: "table" }, h("table", {}, h("tbody", {}, rows))),
      ),
    ),
  );
  return follow(() => {
    if (state?.members.length) drawExample(state.members.map((member) => member.url));
  });
}

on("state", (next) => {
  state = next;
  time.add(next);
  draw();
});

/** @type {About} */
const about = await call("about").catch(() => ({ commands: [], lessons: [] }));
frame({
  name: "etcd play",
  command: "etcd play",
  views: [
    { id: "members", title: "Members", key: "m", show: (main) => showMembers(main, about) },
    { id: "commands", title: "Commands", key: "c", show: (main) => showCommands(main, about) },
  ],
});
for (let number = 1; number <= 9; number += 1) shortcut(String(number), `Select m${number}`, () => choose(number));
shortcut("n", "Continue the lesson", () => void (state?.lesson?.waits && execute("next")));
