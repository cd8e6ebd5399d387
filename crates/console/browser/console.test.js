// Tests the console in a real browser.

import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";

import { launch, start, startCluster, startMember, visit as visitUrl } from "../../web/browser/browser.js";
import { base64, go, inShell, item, login, place, shownCommand, startConsole } from "./helpers.js";

/** @typedef {import("playwright-core").Page} Page */

/** @type {Awaited<ReturnType<typeof launch>>} */
let browser;
/** @type {Awaited<ReturnType<typeof startMember>>} */
let member;
/** @type {Awaited<ReturnType<typeof start>>} */
let server;

const MANY = 5_000;
const MARKUP = '<img src=x onerror="document.title=1">';
const put = (/** @type {string | Uint8Array} */ key, /** @type {string | Uint8Array} */ value, lease = "0") =>
  member.call("kv/put", { key: base64(key), value: base64(value), lease });
const get = async (/** @type {string | Uint8Array} */ key) => {
  const { kvs } = await member.call("kv/range", { key: base64(key) });
  return kvs ? Buffer.from(kvs[0].value ?? "", "base64") : null;
};
const openConsole = (/** @type {string[]} */ ...args) => startConsole(member.url, ...args);
/** Most tests start in the Keys view. @type {typeof visitUrl} */
const visit = (browser, url, work, options) => visitUrl(browser, `${url}#keys`, work, options);
const tabs = (/** @type {Page} */ page) => page.getByRole("navigation", { name: "Views", exact: true });
const currentTab = (/** @type {Page} */ page, /** @type {string} */ name) => tabs(page).locator("[aria-current]", { hasText: name });

/** Saves the editor's content and waits until the editor closes. @param {Page} page */
async function save(page) {
  await page.getByRole("button", { name: "Save …" }).click();
  await page.getByRole("button", { name: "Save", exact: true }).click();
  await page.locator("textarea").waitFor({ state: "detached" });
}

/** @param {number} count */
async function putMany(count) {
  for (let first = 0; first < count; first += 100) {
    const success = Array.from({ length: 100 }, (_, place) => ({
      request_put: { key: base64(`many/${String(first + place).padStart(6, "0")}`), value: base64("x") },
    }));
    await member.call("kv/txn", { success });
  }
}

before(async () => {
  [browser, member] = await Promise.all([launch(), startMember("--bcrypt-cost=4")]);
  await putMany(MANY);
  await put("app/config.json", '{"port":8080,"limit":12345678901234567890,"debug":false}');
  await put("app/service.yaml", "name: web\nreplicas: 3\n");
  await put(`odd/${MARKUP}`, MARKUP);
  await put("odd/line\nbreak", "a\r\nb");
  await put("odd/\u202egpj.exe", "turned");
  await put("odd//two", "empty segment");
  await put(new Uint8Array([0x6f, 0x64, 0x64, 0x2f, 0xff, 0x00]), new Uint8Array([0x00, 0xff, 0x0d, 0x0a]));
  server = await openConsole();
});

after(async () => {
  await Promise.all([browser?.close(), server?.end()]);
  await member?.end();
});

test("unusual key names, and thousands of keys", () =>
  visit(browser, server.line, async (page) => {
    await item(page, /^odd\//).click();
    for (const name of [MARKUP, "line\\nbreak", "\\u202egpj.exe", "\\xff\\x00", "/two"]) await item(page, name).waitFor();
    await item(page, MARKUP).click();
    await page.getByLabel("Value", { exact: true }).getByText(MARKUP).waitFor();
    assert.equal(await page.locator("img[onerror], main img").count(), 0);
    await item(page, "/two").click();
    await page.getByText("empty segment").waitFor();
    await page.goBack();
    await page.getByRole("heading", { name: MARKUP }).waitFor();
    await item(page, /many\//).getByText("5,000").waitFor();
    await item(page, /many\//).click();
    await item(page, "000000").waitFor();
    await page.getByRole("tree").focus();
    // The end of the list moves as further pages are loaded.
    while (!(await item(page, "004999").isVisible())) await page.keyboard.press("PageDown");
    assert(await page.getByRole("treeitem").count() < 100, "only visible rows are drawn");
    // A prefix that is not valid UTF-8 also selects only its own keys.
    const binary = encodeURIComponent(`b${base64(new Uint8Array([0x6f, 0x64, 0x64, 0x2f, 0xff]))}`);
    await go(page, `space/${binary}`);
    await page.getByText("All 1 keys read.").waitFor();
    await go(page, `changes/${binary}`);
    await page.getByRole("row", { name: "odd/\\xff\\x00" }).waitFor();
    assert.equal(await page.getByRole("row").count(), 1);
  }));

test("saving detects a concurrent change", () =>
  visit(browser, server.line, async (page) => {
    await go(page, place("app/config.json"));
    await page.getByRole("button", { name: "Edit" }).click();
    const area = page.getByLabel("Value", { exact: true });
    await area.fill('{"port":9090}');
    await put("app/config.json", '{"port":7070}');
    await page.getByRole("button", { name: "Save …" }).click();
    await page.getByRole("button", { name: "Save", exact: true }).click();
    await page.getByText("another client changed this key").waitFor();
    assert.equal(String(await get("app/config.json")), '{"port":7070}');
    await page.getByText("7070").waitFor();
    await page.getByRole("button", { name: "Overwrite with my value" }).click();
    // The confirmation now shows the difference from the other client's value.
    await page.getByRole("dialog").getByText('- "port": 7070').waitFor();
    await page.getByRole("button", { name: "Save", exact: true }).click();
    await page.getByText(/^Saved/).waitFor();
    assert.equal(String(await get("app/config.json")), '{"port":9090}');
  }));

test("unsaved input is kept until the user discards it", () =>
  visit(browser, server.line, async (page) => {
    await go(page, place("app/config.json"));
    await page.getByRole("button", { name: "Edit" }).click();
    const area = page.getByLabel("Value", { exact: true });
    await area.fill("typed");
    assert.equal(await page.evaluate(() => dispatchEvent(new Event("beforeunload", { cancelable: true }))), false);
    await page.getByRole("button", { name: "History" }).click();
    await page.getByRole("dialog").getByText("Leave without saving?").waitFor();
    await page.keyboard.press("Escape");
    assert.equal(await area.inputValue(), "typed");
    await page.getByRole("button", { name: "New key" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Leave" }).click();
    await page.getByPlaceholder("/app/config").fill("made/here");
    await area.fill("new");
    await page.getByRole("button", { name: "Create …" }).click();
    await page.getByRole("button", { name: "Create", exact: true }).click();
    await page.getByRole("heading", { name: "made/here" }).waitFor();
    assert.equal(String(await get("made/here")), "new");
  }));

test("the history of an encrypted Secret hides its earlier plain version", () =>
  visit(browser, server.line, async (page) => {
    // Outside the usual prefixes, only the plain version can be recognised as a Secret.
    const key = "/own-prefix/secrets/default/token";
    await put(key, JSON.stringify({ apiVersion: "v1", kind: "Secret", metadata: { name: "token" }, data: { token: "aHVudGVyMg==" } }));
    await put(key, "k8s:enc:aescbc:v1:key1:ciphertext");

    await go(page, place(key));
    await page.getByRole("button", { name: "History" }).click();
    await page.getByText("Changes in version 2").waitFor();
    assert.doesNotMatch(await page.content(), /aHVudGVyMg==/);
    await page.getByRole("button", { name: /^Version 1/ }).click();
    await page.getByText("The value is hidden").waitFor();

    await member.call("kv/deleterange", { key: base64(key) });
  }));

test("Top shows the heaviest prefix first, with its history and with odd names as text", async () => {
  await put(`${MARKUP}\n/key`, "v");
  await visitUrl(browser, `${server.line}#top`, async (page) => {
    await page.getByRole("button", { name: "Live keys" }).click();
    await page.locator("th[aria-sort]", { hasText: "Live keys" }).waitFor();
    const first = page.locator("tbody tr").first();
    await first.getByText("many/", { exact: true }).waitFor();
    await page.getByRole("cell", { name: `${MARKUP}\\n/`, exact: true }).waitFor();
    assert.equal(await page.locator("main img").count(), 0);
    const [titleEdge, cellEdge] = await page.evaluate(() => ["thead th", "tbody td"].map((cell) => document.querySelector(`${cell}:last-child`)?.getBoundingClientRect().left));
    assert.equal(cellEdge, titleEdge, "the values are under their headings");

    await first.getByRole("button").click();
    await page.getByRole("columnheader", { name: "Namespace" }).waitFor();
    assert.match(await shownCommand(page), /--by=namespace .*--filter=many\//);
    await page.getByLabel("Filter by name").fill("no such prefix");
    await first.getByText("(total)").waitFor();

    await page.getByRole("button", { name: "5 min" }).click();
    await page.getByRole("button", { name: "Call", exact: true }).click();
    await page.getByRole("row", { name: /KV\.Put/ }).getByRole("img", { name: /Peak load/ }).waitFor();
    assert.equal(await page.getByRole("button", { name: "Live keys" }).count(), 0);
    assert.match(await shownCommand(page), /top --by=call --sort=weight --window=300s$/);
  });
  await member.call("kv/deleterange", { key: base64(`${MARKUP}\n/key`) });
});

test("closing a dialog does not cancel its request", () =>
  visit(browser, server.line, async (page) => {
    await put("begun", "x");
    let close = () => {};
    const closed = new Promise((resolve) => (close = () => resolve(null)));
    await page.route("**/call/change/delete", async (route) => {
      await closed;
      await route.continue();
    });
    await go(page, place("begun"));
    await page.getByRole("button", { name: "Delete" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Delete" }).click();
    await page.keyboard.press("Escape");
    await page.getByText("The request was already sent").waitFor();
    close();
    await page.getByText("Deleted begun").waitFor();
    assert.equal(await get("begun"), null);
  }));

test("changes are seen as they happen, and a lease stays", async () => {
  const { ID: lease } = await member.call("lease/grant", { TTL: 600 });
  await put("live/key", "one", lease);
  await visit(browser, server.line, async (page) => {
    await go(page, place("live/key"));
    await page.getByLabel("Value", { exact: true }).getByText("one").waitFor();
    await put("live/key", "two", lease);
    await page.getByText("changed since you opened it").waitFor();
    await page.getByRole("button", { name: "Show current value" }).click();
    await page.getByRole("button", { name: "Edit" }).click();
    await page.getByLabel("Value", { exact: true }).fill("three");
    await page.keyboard.press("Control+s");
    await page.getByRole("button", { name: "Save", exact: true }).click();
    await page.getByText(/^Saved/).waitFor();
    const { kvs } = await member.call("kv/range", { key: base64("live/key") });
    assert.equal(kvs[0].lease, lease);
    await page.getByRole("button", { name: "Rename" }).click();
    const dialog = page.getByRole("dialog");
    await dialog.getByLabel("New name").fill("app/config.json");
    await dialog.getByText('create("app/config.json") = "0"').waitFor();
    await dialog.getByRole("button", { name: "Rename" }).click();
    await dialog.getByText("a key with that name already exists").waitFor();
    await dialog.getByLabel("New name").fill("live/renamed");
    await page.keyboard.press("Enter");
    await page.getByRole("heading", { name: "live/renamed" }).waitFor();
    assert.equal(await get("live/key"), null);
    const renamed = await member.call("kv/range", { key: base64("live/renamed") });
    assert.equal(renamed.kvs[0].lease, lease);
    await go(page, "changes");
    await page.getByRole("button", { name: "Live", exact: true }).click();
    const seen = await page.evaluateHandle(() => {
      const seen = { looks: 0, lags: /** @type {string[]} */ ([]) };
      const look = () => {
        const said = /up to revision ([\d,]+)/.exec(document.querySelector("main p[role=status]")?.textContent ?? "")?.[1];
        const shown = document.querySelector("table.changes td")?.textContent;
        if (said && shown) seen.looks += 1;
        if (said && said !== shown) seen.lags.push(`${said} in the status line, but ${shown} in the table`);
      };
      new MutationObserver(look).observe(document.body, { subtree: true, childList: true });
      return seen;
    });
    for (let turn = 0; turn < 20; turn += 1) await put("live/many", String(turn));
    await put("live/other", "new");
    await page.getByRole("link", { name: "live/other" }).waitFor();
    const { looks, lags } = await seen.jsonValue();
    assert.deepEqual(lags, []);
    assert(looks > 0, "the observer saw no update");
  });
});

test("editing preserves binary values and line endings", async () => {
  const key = new Uint8Array([0x62, 0x69, 0x6e, 0x2f, 0xfe]);
  await put(key, new Uint8Array([0xff, 0x0d, 0x0a, 0x00]));
  await put("bin/lines", "a\r\nb\r\n");
  await visit(browser, server.line, async (page) => {
    await go(page, `#keys/${encodeURIComponent(`b${base64(key)}`)}`);
    await page.getByRole("button", { name: "Edit" }).click();
    const area = page.getByLabel("Value", { exact: true });
    assert.equal(await area.inputValue(), "ff 0d 0a 00");
    await area.fill("ff 0d 0a 00 01");
    await save(page);
    assert.deepEqual([...(/** @type {Buffer} */ (await get(key)))], [0xff, 0x0d, 0x0a, 0x00, 0x01]);
    await go(page, place("bin/lines"));
    await page.getByRole("button", { name: "Edit" }).click();
    await area.fill("a\nb\nc\n");
    await save(page);
    assert.equal(String(await get("bin/lines")), "a\r\nb\r\nc\r\n");
  });
});

test("a value reveals its invisible characters, and an edit keeps them", async () => {
  await put("hidden/text", "abc\u202edef\r\n\tx\u200b\u{e0041}");
  await put("hidden/json", '{"name":"abc\u202edef"}');
  await visit(browser, server.line, async (page) => {
    const marks = (/** @type {string} */ within) => page.locator(`${within} .odd`).allTextContents();
    await go(page, place("hidden/json"));
    await page.locator(".value .json-string .odd", { hasText: "\\u202e" }).waitFor();

    await go(page, place("hidden/text"));
    await page.locator(".value", { hasText: "abc\\u202edef" }).filter({ hasNotText: "name" }).waitFor();
    assert.deepEqual(await marks(".value"), ["\\u202e", "\\u200b\\U000e0041"]);

    await page.getByRole("button", { name: "Edit" }).click();
    await page.getByText("Line 1: abc\\u202edef").waitFor();
    await page.getByLabel("Value", { exact: true }).press("Control+End");
    await page.keyboard.type("!");
    await page.getByRole("button", { name: "Save …" }).click();
    await page.locator(".differences").waitFor();
    assert.deepEqual(await marks(".differences .new"), ["\\u200b\\U000e0041"]);
    await page.getByRole("button", { name: "Save", exact: true }).click();
    await page.locator("textarea").waitFor({ state: "detached" });
    assert.equal(String(await get("hidden/text")), "abc\u202edef\r\n\tx\u200b\u{e0041}!");
  });
});

test("Kubernetes objects", async () => {
  const key = "/registry/configmaps/dev/a";
  const object = (/** @type {string} */ mode) => `k8s\0\x0a\x0f\x0a\x02v1\x12\x09ConfigMap\x12\x18\x0a\x08\x0a\x01a\x1a\x03dev\x12\x0c\x0a\x04mode\x12\x04${mode}`;
  for (const mode of ["fast", "slow"]) await put(key, object(mode));
  await visit(browser, server.line, async (page) => {
    await go(page, place(key));
    await page.getByLabel("Value", { exact: true }).getByText('"slow"').waitFor();
    assert.equal(await page.getByRole("button", { name: /Edit|Rename/ }).count(), 0);
    await page.getByRole("button", { name: "History" }).click();
    await page.getByLabel("Differences").getByText('- "mode": "fast"').waitFor();
    const custom = "/registry/example.com/things/dev/a";
    await put(custom, '{"apiVersion":"example.com/v1","kind":"Thing","metadata":{"name":"a"}}');
    await go(page, place(custom));
    await page.getByRole("button", { name: "History" }).waitFor();
    assert.equal(await page.getByRole("button", { name: /Edit|Rename/ }).count(), 0);
  });
});

test("the displayed commands work in a shell", async () => {
  const keys = ["-it's $HOME", "=line\nbreak\u202e", "zero\0byte", new Uint8Array([0x66, 0xff, 0x30])];
  await put("zero", "another key");
  for (const key of keys) await put(key, "mine");
  await visit(browser, server.line, async (page) => {
    for (const key of keys) {
      await go(page, typeof key === "string" ? place(key) : `#keys/${encodeURIComponent(`b${base64(key)}`)}`);
      await page.getByRole("button", { name: "Rename" }).waitFor();
      await page.getByLabel("Value", { exact: true }).getByText("mine").waitFor();
      const answer = inShell(await shownCommand(page));
      assert(answer.includes(Buffer.concat([Buffer.from(key), Buffer.from("\nmine\n")])), String(answer));
      await page.getByRole("button", { name: "Delete" }).click();
      inShell(await shownCommand(page));
      assert.equal(await get(key), null);
      await page.keyboard.press("Escape");
    }
    assert.equal(String(await get("zero")), "another key");
    await put("long", "x".repeat(1_000));
    await go(page, place("long"));
    await page.getByRole("button", { name: "Rename" }).click();
    await page.getByLabel("New name").fill("longer");
    inShell(await shownCommand(page));
    assert.deepEqual([await get("long"), String(await get("longer"))], [null, "x".repeat(1_000)]);
  });
});

test("a page that stays open survives compaction and leaks no listeners", () =>
  visit(browser, server.line, async (page) => {
    await item(page, /^odd\//).waitFor();
    const { header } = await put("later/key", "x");
    await member.call("kv/compaction", { revision: header.revision });
    await item(page, /^odd\//).click();
    await item(page, "/two").waitFor();
    await item(page, /^later\//).waitFor();
    // The key's last change is older than the compaction revision.
    await go(page, place("app/service.yaml"));
    await page.getByRole("button", { name: "History" }).click();
    await page.getByLabel("Value", { exact: true }).getByText("replicas: 3").waitFor();
    await page.getByLabel("Revision", { exact: true }).fill("2");
    await page.locator(".detail").getByText("Choose a later one.").waitFor();
    await page.getByLabel("Revision", { exact: true }).fill("");
    await item(page, /^later\//).waitFor();

    const devtools = await page.context().newCDPSession(page);
    const listeners = async () => {
      await devtools.send("HeapProfiler.collectGarbage");
      return (await devtools.send("Memory.getDOMCounters")).jsEventListeners;
    };
    /** @type {number[]} */
    const counted = [];
    for (let turn = 0; turn < 12; turn += 1) {
      await go(page, "keys");
      await item(page, /^odd\//).waitFor();
      await go(page, "search");
      await page.getByLabel("Search text").waitFor();
      counted.push(await listeners());
    }
    // A view that was just closed may still be counted, but a leak grows with every round.
    const least = Math.min(...counted.slice(0, 6));
    const areGone = () => Math.min(...counted.slice(6)) <= least;
    for (let look = 0; look < 100 && !areGone(); look += 1) {
      await page.waitForTimeout(100);
      counted.push(await listeners());
    }
    assert(areGone(), `closed views leak listeners: ${counted}`);
  }));

test("refreshing the statistics keeps the focus", () =>
  visit(browser, server.line, async (page) => {
    await page.clock.install();
    await go(page, "members");
    const button = page.getByRole("button", { name: "Compact …" });
    const first = await button.elementHandle();
    await button.focus();
    await page.clock.runFor(3_100);
    await page.waitForFunction((first) => !first?.isConnected, first);
    // Check in one step, because the next refresh may replace the button at any time.
    assert.equal(await page.evaluate(() => document.activeElement?.textContent), "Compact …");
  }));

test("the Backups view appears only if backup is configured", async () => {
  const archive = await mkdtemp(join(tmpdir(), "retcd-archive-"));
  const shipping = await startMember("--backup-url", `file://${archive}`);
  const its = await start("etcdctl", [`--endpoints=${shipping.url}`, "console", "--listen=127.0.0.1:0"], /^http/);
  try {
    await visit(browser, server.line, async (page) => {
      await go(page, "overview");
      await page.getByRole("region", { name: "Backup" }).getByText("Not configured").waitFor();
      assert.equal(await page.getByRole("link", { name: "Backups" }).count(), 0);
    });
    await visitUrl(browser, its.line, async (page) => {
      await page.getByRole("link", { name: "Backups" }).click();
      await currentTab(page, "Overview").waitFor();
      await page.getByRole("cell", { name: `file://${archive}` }).waitFor();
      assert.match(String(inShell(await shownCommand(page))), /LAST FULL/);
    });
  } finally {
    await Promise.all([its.end(), shipping.end()]);
    await rm(archive, { recursive: true });
  }
});

test("the overview, Members and Backups while members fail", async () => {
  const archive = await mkdtemp(join(tmpdir(), "retcd-archive-"));
  const cluster = await startCluster(["orders-0", "orders-1", "orders-2"], "--backup-url", `file://${archive}`);
  const urls = cluster.members.map(({ url }) => url);
  const open = (/** @type {string[]} */ endpoints, /** @type {string[]} */ ...flags) => start("etcdctl", [`--endpoints=${endpoints}`, "console", "--listen=127.0.0.1:0", ...flags], /^http/);
  const [all, one] = await Promise.all([open(urls), open(urls.slice(0, 1), "--cluster-name=Production")]);
  const card = (/** @type {Page} */ page, /** @type {string} */ name) => page.getByRole("region", { name });
  try {
    await visitUrl(browser, all.line, async (page) => {
      await page.getByRole("heading", { name: "orders", exact: true }).waitFor();
      await card(page, "Fault tolerance").getByText("Tolerates 1 more failure").waitFor();
      await card(page, "Backup").getByText(/^Can restore from 20\S+Z to 20\S+Z/).waitFor();
      await page.getByRole("link", { name: "Backups" }).click();
      await page.getByRole("heading", { name: "Backups" }).waitFor();
      await card(page, "Backup").getByText("Healthy").waitFor();
      await go(page, "members");
      await page.getByText("Tolerates 1 more failure").waitFor();
      assert.equal(await page.getByRole("table", { name: "Members" }).locator("tbody tr").count(), 3);
      assert.equal(await page.locator("figure").count(), 0);
      await page.getByRole("button", { name: "Show charts" }).click();
      assert.match(await page.locator("figure", { hasText: "Memory" }).first().innerText(), /\d MB\s+0 B\s+3 min ago\s+now/);
    });
    await cluster.members[2]?.end();
    // A new page has never seen the dead member answer.
    await visitUrl(browser, `${all.line}#members`, async (page) => {
      await page.getByText("Tolerates no further failure").waitFor();
      await page.getByRole("row", { name: "orders-2" }).getByText("no response").waitFor();
      await page.locator(".card", { hasText: "orders-2" }).getByText(/^Down since /).waitFor();
      assert.equal(await page.getByText("orders-2").count(), 2, "one row and one card");
    });
    await visitUrl(browser, `${one.line}#members`, async (page) => {
      await page.getByText("Tolerates no further failure").waitFor();
      // The console was given only the first member.
      await page.locator(".card", { hasText: "orders-1" }).getByRole("button", { name: "Defragment" }).waitFor();
      await page.getByRole("row", { name: "orders-2" }).getByText("no response").waitFor();
      await go(page, "overview");
      await page.getByRole("heading", { name: "Production" }).waitFor();
      await card(page, "Health").getByText("Degraded: orders-2 is down").waitFor();
      await card(page, "Fault tolerance").getByText("Tolerates no further failure").waitFor();
      await cluster.members[1]?.end();
      await card(page, "Fault tolerance").getByText("Too few members for a quorum").waitFor();
      await page.getByText("the cluster has no leader (no quorum)").waitFor();
      await page.getByRole("alert").getByText("The cluster has no leader.").waitFor();
      const counts = (await page.locator("main").innerText()).match(/\d of 3 voting members \w+/g);
      await card(page, "Health").getByText("2 of 3 voters down").waitFor();
      assert.deepEqual(new Set(counts), new Set(["1 of 3 voting members respond"]));
    });
  } finally {
    await Promise.all([all.end(), one.end(), cluster.end()]);
    await rm(archive, { recursive: true });
  }
});

test("the overview shows the size, the keys and the traffic, and an alarm", async () => {
  const small = await startMember("--quota-backend-bytes=1048576", "--cautious");
  const its = await start("etcdctl", [`--endpoints=${small.url}`, "console", "--listen=127.0.0.1:0"], /^http/);
  const write = (/** @type {string} */ key, bytes = 1) => small.call("kv/put", { key: base64(key), value: base64("x".repeat(bytes)) });
  try {
    await Promise.all(["a", "b", "c"].map((key) => write(key)));
    await visitUrl(browser, its.line, async (page) => {
      const card = (/** @type {string} */ name) => page.getByRole("region", { name });
      await card("Keys").getByRole("heading", { name: "3", exact: true }).waitFor();
      await card("Database size and quota").getByText(/kB of 1.0 MB/).waitFor();
      await page.getByRole("img", { name: /^Key-value requests: [\d.]+ \/ s/ }).waitFor();
      await page.getByRole("img", { name: /^Latency of a test read.*: [\d.,]+ ms/ }).waitFor();
      assert.equal((await page.locator("body").innerText()).match(/\b[0-9a-f]{10,16}\b/g)?.length, 1, "the cluster ID appears once");

      await assert.rejects(write("large", 1_100_000), /database space exceeded/);
      await card("Health").getByText("Refuses writes: NOSPACE alarm").waitFor();

      // An alarm that the user has not seen is not disarmed.
      await go(page, "members");
      await page.route("**/call/change/disarm", async (route) => {
        await small.call("maintenance/alarm", { action: "ACTIVATE", memberID: "1", alarm: "CORRUPT" });
        await route.continue();
      });
      await page.getByRole("button", { name: "Disarm" }).click();
      await page.getByText("Nothing was disarmed").waitFor();
    });
  } finally {
    await Promise.all([its.end(), small.end()]);
  }
});

test("the overview opens with requests per second, and has the load from before it was opened", async () => {
  await putMany(1_000);
  await visitUrl(browser, server.line, async (page) => {
    // A scale beyond 1 shows a peak. The page itself never writes.
    const scale = page.locator("figure", { hasText: "Load of puts, deletes and transactions" }).locator(".axis.values span").first();
    await scale.filter({ hasNotText: /^1$/ }).waitFor();
    await page.locator("figure").first().getByRole("img", { name: /^Key-value requests: [\d.,]+ \/ s/ }).waitFor();
  });
});

test("maintenance reaches members that are not in --endpoints", async () => {
  const cluster = await startCluster(["m1", "m2", "m3"]);
  const its = await start("etcdctl", [`--endpoints=${cluster.members[0]?.url}`, "console", "--listen=127.0.0.1:0"], /^http/);
  try {
    await visitUrl(browser, `${its.line}#members`, async (page) => {
      const card = (/** @type {string} */ name) => page.locator(".card", { has: page.getByRole("heading", { name, exact: true }) });
      const leaderTag = (/** @type {string} */ name) => page.getByRole("row", { name }).getByText("leader", { exact: true });
      await card("m3").getByRole("button", { name: "Defragment" }).waitFor();

      // Whichever member leads at first, the last transfer starts at a member that the console was not given.
      for (const name of ["m2", "m3"]) {
        if (await leaderTag(name).isVisible()) continue;
        await card(name).getByRole("button", { name: "Make leader" }).click();
        await page.getByRole("button", { name: "Transfer leadership" }).click();
        await leaderTag(name).waitFor();
      }
      assert.equal(await page.getByRole("button", { name: "Defragment" }).count(), 3);
    });
  } finally {
    await Promise.all([its.end(), cluster.end()]);
  }
});

test("the console outlives its only endpoint", async () => {
  const cluster = await startCluster(["m1", "m2", "m3"]);
  const its = await start("etcdctl", [`--endpoints=${cluster.members[0]?.url}`, "console", "--listen=127.0.0.1:0"], /^http/);
  try {
    inShell(`etcdctl --endpoints=${cluster.members[0]?.url} put survivor value`);
    await visitUrl(browser, its.line, async (page) => {
      await page.getByText("Tolerates 1 more failure").waitFor();
      await page.getByRole("row", { name: /^m1 \w+ healthy retcd .* of 2.1 GB \(0 %\)/ }).waitFor();
    });

    await cluster.members[0]?.end();
    await visitUrl(browser, its.line, async (page) => {
      // A string would also match "It is unknown whether the cluster accepts writes:".
      await page.getByText(/^The cluster accepts writes:/).waitFor();
      await page.getByRole("row", { name: /^m1 unknown down Down since .* Last seen running at / }).waitFor();

      // The tree recovers from a request that times out during the failover.
      const refusal = { code: "no-leader", text: "The request timed out." };
      await page.route("**/call/children", (route) => route.fulfill({ json: { refusal } }), { times: 1 });
      await go(page, "keys");
      await item(page, "survivor").waitFor();
    });
  } finally {
    await Promise.all([its.end(), cluster.end()]);
  }
});

test("keys at an earlier revision", async () => {
  const { header } = await put("past/key", "before");
  await member.call("kv/deleterange", { key: base64("past/key") });
  await visit(browser, server.line, async (page) => {
    await page.getByLabel("Revision").fill(header.revision);
    await item(page, /^past\//).click();
    await item(page, "key").click();
    await page.getByLabel("Value", { exact: true }).getByText("before").waitFor();
    await page.getByRole("button", { name: "Show current value" }).click();
    await page.getByText("Key not found").waitFor();
  });
});

test("deleted keys can be restored", async () => {
  await put("lost/key", "precious");
  await member.call("kv/deleterange", { key: base64("lost/key") });
  await visit(browser, server.line, async (page) => {
    await page.getByRole("link", { name: "Changes" }).click();
    await page.getByLabel("Deletions only").check();
    await page.getByRole("row", { name: /lost\/key/ }).getByRole("button", { name: "Restore" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Restore" }).click();
    await page.getByText("Restored the key").waitFor();
    assert.equal(String(await get("lost/key")), "precious");
    await page.getByRole("button", { name: "Live", exact: true }).click();
    const lose = async (/** @type {string} */ key) => {
      await put(key, "x");
      await member.call("kv/deleterange", { key: base64(key) });
      await page.getByRole("row", { name: key }).waitFor();
    };
    await lose("lost/first");
    // Write more changes than the list holds.
    await putMany(2_000);
    await lose("lost/last");
    assert.equal(await page.getByRole("row", { name: "lost/first" }).count(), 1);
  });
});

test("a mass deletion is one row with its undo command", async () => {
  const lose = async (/** @type {number} */ length) => {
    await member.call("kv/txn", { success: Array.from({ length }, (_, number) => ({ requestPut: { key: base64(`mass/${number}`) } })) });
    await member.call("kv/deleterange", { key: base64("mass/"), range_end: base64("mass0") });
  };
  await lose(30);
  await visit(browser, server.line, async (page) => {
    await page.getByRole("link", { name: "Changes" }).click();
    const group = page.getByRole("row", { name: /30 keys/ });
    const singles = page.getByRole("row", { name: /mass\// }).getByRole("button", { name: "Restore" });
    assert.match(await group.innerText(), /undo --prefix mass\/ --deletes-only --revisions=\d+ --dry-run/);
    assert.equal(await singles.count(), 0);
    await group.getByRole("button", { name: "List keys" }).click();
    assert.equal(await singles.count(), 30);

    await page.getByRole("button", { name: "Live", exact: true }).click();
    await lose(40);
    await page.getByRole("row", { name: /40 keys/ }).waitFor();
  });
});

test("the page recovers after the console restarts", async () => {
  await put("again/key", "one");
  const first = await openConsole();
  const { host } = new URL(first.line);
  let endSecond = async () => {};
  try {
    await visit(
      browser,
      first.line,
      async (page) => {
        await go(page, place("again/key"));
        await page.getByLabel("Value", { exact: true }).getByText("one").waitFor();
        await first.end();
        const second = await openConsole(`--listen=${host}`);
        endSecond = second.end;
        await page.getByText("This page is not authorized").waitFor();
        const other = await page.context().newPage();
        await other.goto(second.line);
        await put("again/key", "two");
        await page.getByText("changed since you opened it").waitFor();
      },
      { expected: /ERR_CONNECTION_REFUSED|ERR_INCOMPLETE_CHUNKED|ERR_EMPTY_RESPONSE|ERR_CONNECTION_RESET|401/ },
    );
  } finally {
    await Promise.all([first.end(), endSecond()]);
  }
});

test("browsing and editing with only the keyboard", () =>
  visit(browser, server.line, async (page) => {
    await item(page, /app\//).waitFor();
    await page.keyboard.press("/");
    await page.keyboard.type("app/serv");
    await page.keyboard.press("Enter");
    await item(page, /app\//).waitFor();
    await item(page, "service.yaml").waitFor();
    await page.keyboard.press("End");
    await page.keyboard.press("Enter");
    await page.getByText("replicas: 3").waitFor();
    await page.keyboard.press("e");
    await page.getByText("Valid YAML").waitFor();
    await page.keyboard.press("Control+End");
    await page.keyboard.type("port: [");
    await page.getByText(/line 3|line 4/).waitFor();
    await page.keyboard.type("80]");
    await page.getByText("Valid YAML").waitFor();
    // Simulate a Cyrillic keyboard layout.
    await page.locator("textarea").dispatchEvent("keydown", { key: "ы", code: "KeyS", ctrlKey: true });
    await page.getByRole("button", { name: "Save", exact: true, disabled: false }).waitFor();
    await page.keyboard.press("Enter");
    await page.locator("textarea").waitFor({ state: "detached" });
    assert.equal(String(await get("app/service.yaml")), "name: web\nreplicas: 3\nport: [80]");
    await page.keyboard.press("t");
    await page.getByRole("heading", { name: "Top" }).waitFor();
    await page.keyboard.press("3");
    await page.getByRole("button", { name: "Live", exact: true }).waitFor();
  }));

test("every view at 360 pixels, dark", () =>
  visit(
    browser,
    server.line,
    async (page) => {
      await item(page, /app\//).waitFor();
      const keyViews = page.getByRole("navigation", { name: "Views of the keys" });
      for (const view of [...(await keyViews.getByRole("link").all()), ...(await tabs(page).getByRole("link").all())]) {
        const name = await view.innerText();
        await view.click();
        await view.and(page.locator("[aria-current]")).waitFor();
        await page.waitForFunction(() => !document.querySelector("[aria-busy]"));
        const width = await page.evaluate(() => Math.max(...Array.from(document.querySelectorAll("html, main"), (part) => part.scrollWidth)));
        assert.equal(width, 360, `${name} is wider than the screen`);
        assert.equal(await page.getByText("The request failed").count(), 0, name);
      }
    },
    { width: 360, height: 640, dark: true },
  ));

test("search stops and finds", () =>
  visit(browser, server.line, async (page) => {
    await page.getByRole("link", { name: "Search" }).click();
    await page.getByLabel("Search text").waitFor();
    await currentTab(page, "Keys").waitFor();
    await page.getByLabel("Search text").fill("REPLICAS");
    await page.keyboard.press("Enter");
    await page.getByRole("link", { name: "app/service.yaml" }).waitFor();
    await page.locator("mark", { hasText: "replicas" }).waitFor();
    await page.getByText(/^All 5,0\d\d keys read/).waitFor();
    await page.getByLabel("Regular expression").check();
    await page.getByLabel("Search text").fill("^repl[a-z]+: \\d$");
    await page.keyboard.press("Enter");
    await page.locator("mark", { hasText: "replicas: 3" }).waitFor();
    await page.getByLabel("Search text").fill("repl(");
    await page.keyboard.press("Enter");
    await page.getByText("Invalid regular expression: unclosed group").waitFor();
  }));

test("read-only mode", async () => {
  const reader = await openConsole("--read-only");
  try {
    await visit(browser, reader.line, async (page) => {
      await go(page, place("app/config.json"));
      await page.getByRole("button", { name: "History" }).waitFor();
      assert.equal(await page.getByRole("button", { name: /Edit|Delete|New key/ }).count(), 0);
      const answer = await page.evaluate(async () => {
        const body = JSON.stringify({ key: "app/config.json", value: "gone", seen: "0" });
        return (await fetch("/call/change/put", { method: "POST", headers: { "content-type": "application/json" }, body })).json();
      });
      assert.equal(answer.refusal.code, "read-only");
    });
  } finally {
    await reader.end();
  }
});

test("the cluster and then the console become unreachable", async () => {
  const other = await startMember();
  const page = await start("etcdctl", [`--endpoints=${other.url}`, "console", "--listen=127.0.0.1:0"], /^http/);
  await visit(
    browser,
    page.line,
    async (tab) => {
      await tab.getByText("No keys here.").waitFor();
      await other.end();
      await tab.getByRole("button", { name: "Refresh" }).click();
      await tab.getByText("The cluster cannot be reached").waitFor();
      await tab.getByText("connection refused").waitFor();
      await page.end();
      await tab.getByRole("button", { name: "Try again" }).click();
      await tab.getByText("Lost the connection to this page's server").waitFor();
    },
    { expected: /ERR_CONNECTION_REFUSED|ERR_INCOMPLETE_CHUNKED|ERR_EMPTY_RESPONSE|ERR_CONNECTION_RESET/ },
  );
});

// These tests must run last, because they enable authentication.
test("a user with read access to one prefix", async () => {
  await member.call("auth/user/add", { name: "root", password: "root" });
  await member.call("auth/user/grant", { user: "root", role: "root" });
  await member.call("auth/role/add", { name: "app" });
  await member.call("auth/role/grant", { name: "app", perm: { permType: "READ", key: base64("app/"), range_end: base64("app0") } });
  await member.call("auth/user/add", { name: "alice", password: "secret" });
  await member.call("auth/user/grant", { user: "alice", role: "app" });
  await member.call("auth/enable", {});
  await visit(browser, server.line, async (page) => {
    await page.getByLabel("Name").fill("alice");
    await page.getByLabel("Password").fill("wrong");
    await page.getByRole("button", { name: "Log in" }).click();
    await page.getByText("authentication failed").waitFor();
    await page.getByLabel("Password").fill("secret");
    await page.keyboard.press("Enter");
    await item(page, /app\//).click();
    await item(page, "config.json").click();
    await page.getByText("9090").waitFor();
    assert.equal(await item(page, /many|odd/).count(), 0);
    assert.equal(await page.getByRole("button", { name: /Edit|Rename|Delete$|New key/ }).count(), 0);
  });
});

test("a changed password, and a user without roles", async () => {
  const asRoot = `etcdctl --endpoints=${member.url} --user=root:root user`;
  inShell(`${asRoot} add bob:pw`);
  await visit(browser, server.line, async (page) => {
    await login(page, "alice", "secret");
    await go(page, "top");
    await page.getByText("This view needs a user with the root role.").waitFor();
    await go(page, "search");
    await page.getByLabel("Search text").waitFor();
    inShell(`echo other | ${asRoot} passwd --interactive=false alice`);
    // Both the tree and the open key are now refused, but only one login form must appear.
    await go(page, place("app/config.json"));
    await page.getByRole("heading", { name: "Log in to this cluster" }).first().waitFor();
    await page.waitForFunction(() => !document.querySelector("[aria-busy]"));
    assert.equal(await page.getByLabel("Password").count(), 1);
    await login(page, "alice", "other");
    await page.getByText("9090").waitFor();
  });
  await visit(browser, server.line, async (page) => {
    await login(page, "bob", "pw");
    for (const [view, title] of Object.entries({ changes: "Changes", search: "Search", space: "Sizes" })) {
      await go(page, view);
      await page.waitForFunction((title) => document.title.startsWith(title), title);
      await page.getByRole("heading", { name: "This user cannot read any keys" }).waitFor();
    }
  });
});

test("the archive shows a compacted deletion, and the command that undoes it", async (context) => {
  const folder = await mkdtemp(join(tmpdir(), "retcd-archive-"));
  const archived = await startMember(`--backup-url=file://${folder}`, "--backup-interval=50ms");
  const etcdctl = (/** @type {string} */ words) => inShell(`etcdctl --endpoints=${archived.url} ${words}`).toString();
  /** @type {typeof server | undefined} */
  let searching;
  context.after(async () => {
    await searching?.end();
    await archived.end();
    await rm(folder, { recursive: true });
  });

  etcdctl("backup now");
  await archived.call("kv/put", { key: base64(`shop/${MARKUP}`), value: base64("three apples") });
  // The preview of a revert waits until its revision is archived.
  ["del shop/ --prefix", "put later 1", "compaction 4", "backup revert --prefix=shop/ --to-revision=3 --dry-run"].forEach(etcdctl);
  searching = await start("etcdctl", [`--endpoints=${archived.url}`, "console", "--listen=127.0.0.1:0", `--archive=file://${folder}`], /^http/);

  await visit(browser, searching.line, async (page) => {
    const archive = page.getByRole("region", { name: "Archive" });
    await go(page, "#changes");
    await archive.waitFor();
    await page.getByRole("textbox", { name: "Prefix" }).fill("shop/");
    await archive.getByRole("button", { name: "Search the archive" }).click();
    await archive.getByText(`deleted shop/${MARKUP}`).click();
    await archive.getByText("- three apples").waitFor();
    assert.match(await archive.innerText(), /\d{4}-\d\d-\d\d \d\d:\d\d:\d\d/);

    const undo = (await archive.locator(".command code").textContent()) ?? "";
    inShell(undo.replace("--dry-run", "--yes"));
    await go(page, place(`shop/${MARKUP}`));
    await page.getByRole("button", { name: "History" }).click();
    await archive.getByRole("button", { name: "Search the archive" }).click();
    await archive.getByText(`deleted shop/${MARKUP}`).waitFor();
  });
});
