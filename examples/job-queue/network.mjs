// Loopback ports, and TCP relays with which a server can be cut off without root.

import { once } from "node:events";
import net from "node:net";

export const HOST = "127.0.0.1";

// Below the range of outgoing connections, which could take a port before its server starts.
let nextPort = 10_000 + Math.floor(Math.random() * 20_000);

/** @returns {Promise<number>} */
export async function freePort() {
  for (;;) {
    const port = nextPort++;
    const probe = net.createServer().listen(port, HOST);
    try {
      await once(probe, "listening");
      await once(probe.close(), "close");
      return port;
    } catch (error) {
      if (/** @type {NodeJS.ErrnoException} */ (error).code !== "EADDRINUSE") throw error;
    }
  }
}

/**
 * Picks the port for a connection from its first bytes. Null refuses it.
 * @typedef {(greeting: Buffer) => number | null} Route
 */

export class Network {
  /** @type {Map<net.Socket, () => boolean>} */
  #isRouted = new Map();

  /**
   * Starts a relay and returns its port.
   * @param {Route} route
   * @returns {Promise<number>}
   */
  async relay(route) {
    const port = await freePort();
    const server = net.createServer({ noDelay: true }, (caller) => {
      caller.on("error", () => caller.destroy());
      caller.once("data", (/** @type {Buffer} */ greeting) =>
        this.#connect(caller, greeting, route),
      );
    });
    await once(server.listen(port, HOST).unref(), "listening");
    return port;
  }

  /** Breaks the connections whose route has changed. */
  reroute() {
    for (const [caller, isRouted] of this.#isRouted) {
      if (!isRouted()) caller.destroy();
    }
  }

  /**
   * @param {net.Socket} caller
   * @param {Buffer} greeting
   * @param {Route} route
   */
  #connect(caller, greeting, route) {
    const port = route(greeting);
    if (port === null) {
      caller.destroy();
      return;
    }
    const callee = net.connect({ host: HOST, port, noDelay: true });
    callee.on("error", () => caller.destroy()).write(greeting);
    caller.pipe(callee).pipe(caller);
    this.#isRouted.set(caller, () => route(greeting) === port);
    caller.on("close", () => {
      this.#isRouted.delete(caller);
      callee.destroy();
    });
  }
}
