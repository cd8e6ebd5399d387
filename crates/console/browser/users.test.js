// Tests the console with authentication: logging out, and users who may read only some keys.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { launch, newPage, startCluster, visitIn } from "../../web/browser/browser.js";
import { go, inShell, item, login, place, startConsole } from "./helpers.js";

/** @import { Page } from "./helpers.js" */

/** @type {Awaited<ReturnType<typeof launch>>} */
let browser;
/** @type {Awaited<ReturnType<typeof startCluster>>} */
let cluster;
/** A console that was started with root's password. @type {Awaited<ReturnType<typeof startConsole>>} */
let server;
/** Alice is logged in here until the last tests. @type {Page} */
let shared;
let endpoint = "";

const asRoot = (/** @type {string} */ words) => inShell(`etcdctl --endpoints=${endpoint} --user=root:root ${words}`);

before(async () => {
  [browser, cluster] = await Promise.all([launch(), startCluster(["m1", "m2"], "--bcrypt-cost=4", "--unsafe-no-fsync")]);
  endpoint = cluster.members[0]?.url ?? "";
  [
    "user add root:root",
    "user add alice:secret",
    "role add reader",
    "user grant-role alice reader",
    "role grant-permission reader read /team-a/ --prefix",
    "role grant-permission reader read /team-a/sub/ --prefix",
    "role grant-permission reader readwrite /team-b/ --prefix",
    "put /team-a/sub/one needle",
    "put /team-b/two needle",
    "put /team-c/three needle",
    "auth enable",
  ].forEach(asRoot);
  [server, shared] = await Promise.all([startConsole(endpoint, "--user=root:root"), newPage(browser)]);

  await visitIn(shared, `${server.line}#account`, async (page) => {
    await page.getByText("You are logged in as root").waitFor();
    await login(page, "alice", "secret");
  });
});

after(async () => {
  await Promise.all([browser?.close(), server?.end()]);
  await cluster?.end();
});

/** @param {(page: Page) => Promise<void>} work */
const asAlice = (work) => visitIn(shared, `${server.line}#account`, work);

/**
 * Makes a call as a tab would that has not noticed a logout, and returns the code of its refusal.
 * @param {Page} page
 * @param {string} name
 */
const refusalOf = (page, name) =>
  page.evaluate(async (name) => {
    const answer = await fetch(`/call/${name}`, { method: "POST", headers: { "content-type": "application/json" }, body: "{}" });
    return (await answer.json()).refusal?.code;
  }, name);

test("a user is offered only permitted changes, and a refusal names the permissions", () =>
  asAlice(async (page) => {
    const changes = page.getByRole("button", { name: /^(Edit|Rename|Delete)$/ });
    for (const [key, offered] of Object.entries({ "/team-a/sub/one": 0, "/team-b/two": 3 })) {
      await go(page, place(key));
      await page.getByRole("heading", { name: key }).waitFor();
      assert.equal(await changes.count(), offered);
    }

    await go(page, place("/team-c/three"));
    await page.getByText("alice may read only the prefix /team-a/ and the prefix /team-b/.").waitFor();
    await page.getByLabel("Key prefix").fill("/other");
    await item(page, "cannot read keys with this prefix").waitFor();
    await page.getByLabel("Key prefix").fill("/team");
    await item(page, "/team-b/").waitFor();

    await go(page, "members");
    await page.getByRole("button", { name: "Compact …" }).click();
    await page.getByRole("button", { name: "Compact", exact: true }).click();
    await page.getByText("This needs the root role, which alice does not have.").waitFor();
    assert.doesNotMatch(await page.locator("body").innerText(), /--cert/);
  }));

test("Search, Sizes and Changes cover every readable prefix once", () =>
  asAlice(async (page) => {
    await go(page, "search");
    await page.getByLabel("Search text").fill("needle");
    await page.keyboard.press("Enter");
    await page.getByText(/^All \d keys read/).waitFor();
    assert.deepEqual(await page.locator(".found a").allInnerTexts(), ["/team-a/sub/one", "/team-b/two"]);

    for (const [view, title] of Object.entries({ space: "Sizes", changes: "Changes" })) {
      await go(page, view);
      await page.waitForFunction((title) => document.title.startsWith(title), title);
      for (const name of ["/team-a/sub/one", "/team-b/two"]) await page.getByRole("link", { name }).waitFor();
    }
  }));

test("a user's prefixes return after an outage, and after a new grant", () =>
  asAlice(async (page) => {
    await go(page, "keys");
    cluster.members[1]?.signal("SIGSTOP");
    await page.reload();
    await page.getByLabel("Key prefix").waitFor();
    cluster.members[1]?.signal("SIGCONT");
    // A tab that becomes visible checks the connection at once, instead of after five seconds.
    asRoot("get /team-a/sub/one");
    await page.evaluate(() => document.dispatchEvent(new Event("visibilitychange")));
    await item(page, "/team-a/").waitFor();

    asRoot("role grant-permission reader read /team-c/ --prefix");
    await page.getByRole("button", { name: "Refresh" }).click();
    await item(page, "/team-c/").waitFor();
  }));

test("logging out ends every tab's access, and does not return to the command line's user", () =>
  asAlice(async (page) => {
    // The second tab hears nothing from the first, so that only the server can end its watch.
    const [listening, deaf] = await Promise.all([page.context().newPage(), page.context().newPage()]);
    await deaf.addInitScript(() => void (BroadcastChannel.prototype.addEventListener = () => {}));
    await listening.goto(`${server.line}${place("/team-b/two")}`);
    await listening.getByRole("button", { name: "Delete" }).click();
    await deaf.goto(`${server.line}#changes`);
    await deaf.getByRole("button", { name: "Live", exact: true }).click();
    asRoot("put /team-b/before x");
    await deaf.getByRole("link", { name: "/team-b/before" }).waitFor();

    await page.getByRole("button", { name: "Log out" }).click();
    await deaf.getByText("Live updates stopped: the login has ended").waitFor();
    for (const tab of [page, listening]) {
      await tab.getByText("You have logged out.").waitFor();
      assert.doesNotMatch(await tab.locator("body").innerText(), /alice|root|team-b/);
    }
    for (const name of ["now", "doctor"]) assert.equal(await refusalOf(deaf, name), "login");
    await Promise.all([listening.close(), deaf.close()]);
  }));

test("the command line's user can log out, and the printed URL does not undo that", async (context) => {
  const its = await startConsole(endpoint, "--user=root:root");
  context.after(its.end);

  await visitIn(shared, `${its.line}#account`, async (page) => {
    await page.getByRole("button", { name: "Log out" }).click();
    await page.getByText("restart the console").waitFor();
    assert.equal(await refusalOf(page, "people"), "login");

    await page.context().clearCookies();
    await page.goto(its.line);
    await page.getByText("restart the console").waitFor();
    assert.equal(await refusalOf(page, "people"), "login");
  });
});
