// User profiles that are written to a primary and read from a replica, with ordinary Redis commands.
const { Redis } = require("ioredis");

/** @typedef {{ user: string, version: number }} Session What a web application keeps in a user's cookie. */

/** Has a bug: while the replica lags, users do not see their own changes. */
class Profiles {
  /** @param {string} primaryUrl @param {string} replicaUrl */
  constructor(primaryUrl, replicaUrl) {
    this.primary = new Redis(primaryUrl);
    this.replica = new Redis(replicaUrl);
  }

  /** @param {Session} session @param {string} name */
  async rename(session, name) {
    const key = `profile:${session.user}`;
    const replies = await this.primary.multi().hset(key, "name", name).hincrby(key, "version", 1).exec();
    const [error, version] = replies?.[1] ?? [];
    if (error) throw error;
    session.version = Number(version);
  }

  /** @param {Session} session */
  name(session) {
    return this.replica.hget(`profile:${session.user}`, "name");
  }

  close() {
    this.primary.disconnect();
    this.replica.disconnect();
  }
}

/** Reads from the primary if the replica lacks the version that this session wrote. */
class FixedProfiles extends Profiles {
  /** @param {Session} session */
  async name(session) {
    const key = `profile:${session.user}`;
    const [name, version] = await this.replica.hmget(key, "name", "version");
    return Number(version) < session.version ? this.primary.hget(key, "name") : name;
  }
}

module.exports = { FixedProfiles, Profiles };
