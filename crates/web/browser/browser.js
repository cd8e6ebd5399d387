// Helpers for browser tests: a real Chromium, and servers that the test starts on this machine.
//
// Any error in the browser's console, including a Content Security Policy violation, fails the test.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";

const { RETCD_PAGES_MODULES: modules, RETCD_PROGRAMS: programs, RETCD_CHROMIUM: chromium = "/usr/bin/chromium" } = process.env;
assert(modules && programs, "start these tests with tools/test-pages");

/** @type {typeof import("playwright-core")} */
const playwright = createRequire(`${modules}/`)("playwright-core");

/** @typedef {import("playwright-core").Page} Page */
/** @typedef {import("playwright-core").Browser} Browser */

/** Launches a Chromium that can reach only this machine: host names do not resolve, and its background services are off. */
export function launch() {
  return playwright.chromium.launch({
    executablePath: chromium,
    args: [
      "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
      "--disable-background-networking",
      "--disable-component-update",
      "--disable-domain-reliability",
      "--disable-sync",
      "--no-pings",
      "--disable-gpu",
    ],
    chromiumSandbox: process.getuid?.() !== 0,
  });
}

/**
 * Opens a URL in a fresh browser context, runs `work`, and fails if the browser logged an error or a warning.
 * @param {Browser} browser
 * @param {string} url
 * @param {(page: Page) => Promise<void>} work
 * @param {{ width?: number, height?: number, dark?: boolean, expected?: RegExp }} [options] `expected` matches the errors that the test provokes
 */
export async function visit(browser, url, work, { expected, ...screen } = {}) {
  const page = await newPage(browser, screen);
  try {
    await visitIn(page, url, work, expected);
  } finally {
    await page.context().close();
  }
}

/**
 * Opens an empty page in a fresh browser context.
 * @param {Browser} browser
 * @param {{ width?: number, height?: number, dark?: boolean }} [screen]
 */
export async function newPage(browser, { width = 1280, height = 800, dark = false } = {}) {
  const context = await browser.newContext({ viewport: { width, height }, colorScheme: dark ? "dark" : "light", reducedMotion: "reduce" });
  context.setDefaultTimeout(60_000);
  return context.newPage();
}

/**
 * Like `visit`, in a page that several tests share. That saves the start of a browser process.
 * @param {Page} page
 * @param {string} url
 * @param {(page: Page) => Promise<void>} work
 * @param {RegExp} [expected]
 */
export async function visitIn(page, url, work, expected) {
  /** @type {string[]} */
  const complaints = [];
  const hear = (/** @type {string} */ text) => expected?.test(text) || complaints.push(text);
  page.on("console", (message) => ["error", "warning"].includes(message.type()) && hear(message.text()));
  page.on("pageerror", (error) => hear(String(error)));
  try {
    await page.goto(url);
    await work(page);
    assert.deepEqual(complaints, []);
  } catch (error) {
    const seen = await page.locator("body").innerText().catch(() => "");
    throw new Error(`${error instanceof Error ? error.stack : error}\nBrowser errors: ${complaints.join("; ") || "none"}\nPage text:\n${seen.slice(0, 2_000)}`);
  }
}

/** Returns a port that was free a moment ago. @returns {Promise<number>} */
function freePort() {
  return new Promise((resolve, reject) => {
    const server = createServer();
    server.once("error", reject);
    server.listen(0, "127.0.0.1", () => {
      const address = server.address();
      server.close(() => resolve(typeof address === "object" && address ? address.port : 0));
    });
  });
}

/**
 * Starts a binary and waits until it prints a line that matches `sign`. Call `end` to kill it.
 * @param {string} program
 * @param {string[]} args
 * @param {RegExp} sign
 * @returns {Promise<{ line: string, end: () => Promise<void>, signal: (name: NodeJS.Signals) => void }>}
 */
export async function start(program, args, sign) {
  const child = spawn(join(/** @type {string} */ (programs), program), args, { stdio: ["ignore", "pipe", "pipe"] });
  const over = new Promise((resolve) => child.once("exit", resolve));
  const end = async () => {
    child.kill("SIGKILL");
    await over;
  };
  /** @type {string[]} */
  const said = [];
  const line = await new Promise((resolve, reject) => {
    const hear = (/** @type {string} */ line) => {
      said.push(line);
      if (sign.test(line)) resolve(line);
    };
    createInterface(child.stdout).on("line", hear);
    createInterface(child.stderr).on("line", hear);
    child.once("error", reject);
    child.once("exit", () => reject(new Error(`${program} exited:\n${said.slice(-20).join("\n")}`)));
  });
  return { line, end, signal: (name) => void child.kill(name) };
}

/**
 * Starts a cluster with one member per name. Each member can be killed separately.
 * @param {string[]} names
 * @param {...string} flags
 * @returns {Promise<{ members: ({ url: string } & Awaited<ReturnType<typeof start>>)[], end: () => Promise<void> }>}
 */
export async function startCluster(names, ...flags) {
  const folder = await mkdtemp(join(tmpdir(), "retcd-pages-"));
  const freeUrl = async () => `http://127.0.0.1:${await freePort()}`;
  const plans = await Promise.all(names.map(async (name) => ({ name, url: await freeUrl(), peer: await freeUrl() })));
  const initial = plans.map(({ name, peer }) => `${name}=${peer}`).join(",");
  const members = await Promise.all(
    plans.map(async ({ name, url, peer }) => {
      const args = ["--name", name, "--data-dir", join(folder, name), "--listen-client-urls", url, "--advertise-client-urls", url];
      const peers = ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", initial];
      return { url, ...(await start("etcd", [...args, ...peers, ...flags], /ready to serve client requests/)) };
    }),
  );
  const end = async () => {
    await Promise.all(members.map((member) => member.end()));
    await rm(folder, { recursive: true });
  };
  return { members, end };
}

/**
 * Starts a single-member cluster. If another process takes one of its ports first, it retries with other ports.
 * @param {...string} flags
 * @returns {Promise<{ url: string, call: (path: string, body: object) => Promise<any>, end: () => Promise<void> }>}
 */
export async function startMember(...flags) {
  const folder = await mkdtemp(join(tmpdir(), "retcd-pages-"));
  for (let attempt = 1; ; attempt += 1) {
    const url = `http://127.0.0.1:${await freePort()}`;
    const peer = `http://127.0.0.1:${await freePort()}`;
    const args = ["--data-dir", join(folder, String(attempt)), "--listen-client-urls", url, "--advertise-client-urls", url];
    const peers = ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", `default=${peer}`];
    try {
      const { end } = await start("etcd", [...args, ...peers, ...flags], /ready to serve client requests/);
      return {
        url,
        end: async () => {
          await end();
          await rm(folder, { recursive: true });
        },
        async call(path, body) {
          const answer = await fetch(`${url}/v3/${path}`, { method: "POST", body: JSON.stringify(body) });
          assert(answer.ok, `${path}: ${await answer.clone().text()}`);
          return answer.json();
        },
      };
    } catch (error) {
      if (attempt === 3) throw error;
    }
  }
}
