// A cluster of real processes, started with `stoa up`, and an administrator's access to it.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { apiClient } from "./api_client.js";

/** @typedef {{pid: number, apiAddress: string, reachable: boolean}} Member */

export const REPOSITORY = fileURLToPath(new URL("../..", import.meta.url));

const STOA = resolve(process.env.STOA_BIN ?? join(REPOSITORY, "target/debug/stoa"));

/** @param {string} name a file in manifests/examples */
export function example(name) {
  return join(REPOSITORY, "manifests/examples", name);
}

export class LocalCluster {
  #dir = mkdtempSync(join(tmpdir(), "stoa-console-"));
  #up;
  /** The sign-in link that `stoa up` printed. */
  link = "";
  /** The URL of the first server's API. */
  server = "";

  /** @param {string[]} flags of `stoa up` */
  constructor(...flags) {
    // The cluster stops when this process ends, however it does.
    const args = ["--pdeathsig", "TERM", STOA, "up", "--data-dir", this.#dir, ...flags];
    this.#up = spawn("setpriv", args, { stdio: ["ignore", "pipe", "inherit"] });
  }

  /** Waits until the servers and agents are ready. */
  async ready() {
    for await (const line of createInterface(this.#up.stdout)) {
      this.server ||= /^ready at (\S+)/.exec(line)?.[1] ?? "";
      this.link = /^\s*console\s+(\S+)/.exec(line)?.[1] ?? "";
      if (this.link) break;
    }
    if (!this.link) throw new Error("`stoa up` exited before it printed the console's link");
    this.#up.stdout.resume();
  }

  async stop() {
    if (this.#up.kill()) await once(this.#up, "exit");
    rmSync(this.#dir, { recursive: true, force: true, maxRetries: 5 });
  }

  /** The console's URL, without a fragment. */
  get url() {
    return this.link.split("#")[0];
  }

  /**
   * Runs a command as the administrator, and returns its output.
   * @param {string[]} args
   * @param {string} [input]
   */
  async stoa(args, input) {
    const flags = ["--kubeconfig", join(this.#dir, "kubeconfig")];
    const running = promisify(execFile)(STOA, [...flags, ...args], { timeout: 120_000 });
    running.child.stdin?.end(input);
    return (await running).stdout.trim();
  }

  /** @param {object[]} items */
  apply(...items) {
    return this.stoa(
      ["apply", "-f", "-"],
      JSON.stringify({ apiVersion: "v1", kind: "List", items }),
    );
  }

  /** A new sign-in link for the administrator. */
  newLink() {
    return this.stoa(["console", "--no-open"]);
  }

  /**
   * Returns the token of a new service account that has a ClusterRole.
   * @param {string} name
   * @param {string} role
   * @param {string} [namespace] where it has the role; by default, in the whole cluster
   */
  async newToken(name, role, namespace) {
    const account = { name, namespace: namespace ?? "default" };
    await this.apply(
      { apiVersion: "v1", kind: "ServiceAccount", metadata: account },
      {
        apiVersion: "rbac.authorization.k8s.io/v1",
        kind: namespace ? "RoleBinding" : "ClusterRoleBinding",
        metadata: { name, namespace },
        roleRef: { apiGroup: "rbac.authorization.k8s.io", kind: "ClusterRole", name: role },
        subjects: [{ kind: "ServiceAccount", ...account }],
      },
    );
    return this.stoa(["auth", "token", name, "--namespace", account.namespace]);
  }

  /**
   * Freezes an agent's process, and runs `during` once the servers have noticed.
   * @param {string} name
   * @param {() => Promise<void>} during
   */
  async whileAgentIsLost(name, during) {
    const match = ["--parent", String(this.#up.pid), "--full", ` agent .*${name}`];
    const pid = Number((await promisify(execFile)("pgrep", match)).stdout);
    const isLost = "--for=jsonpath={.status.phase}=Unreachable";
    await whileStopped(pid, async () => {
      await this.stoa(["wait", `agent/${name}`, isLost, "--timeout=110s"]);
      await during();
    });
  }

  /** A client for many requests, as an administrator. */
  async newClient() {
    const ca = readFileSync(join(this.#dir, "pki/ca.crt"));
    return apiClient(this.server, await this.newToken("operator", "cluster-admin"), { ca });
  }

  /** @returns {Promise<Member[]>} */
  async members() {
    return JSON.parse(await this.stoa(["member", "list", "-o", "json"])).items;
  }

  /** Kills the first server with SIGKILL. `stoa up` starts it again. */
  async killServer() {
    const [first] = await this.members();
    process.kill(first.pid, "SIGKILL");
  }

  /**
   * @param {Member} member
   * @param {() => Promise<void>} during
   */
  whileHung({ pid }, during) {
    return whileStopped(pid, during);
  }

  /**
   * Kills servers, and lets `stoa up` start them again only afterwards.
   * @param {Member[]} members
   * @param {() => Promise<void>} during
   */
  whileKilled(members, during) {
    return whileStopped(Number(this.#up.pid), () => {
      for (const { pid } of members) process.kill(pid, "SIGKILL");
      return during();
    });
  }
}

/**
 * @param {number} pid
 * @param {() => Promise<void>} during
 */
async function whileStopped(pid, during) {
  process.kill(pid, "SIGSTOP");
  try {
    await during();
  } finally {
    process.kill(pid, "SIGCONT");
  }
}
