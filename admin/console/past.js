// Keeps a node's recent states and computes rates and percentiles from them.

/** @typedef {{ time: number, metrics: Map<string, number>, latencies: import("./api.js").Latency[] }} Sample */
/** @typedef {{ call: string, level: string, rate: number, calls: number, bounds: number[], within: number[] }} Calls */

/** How many samples are kept. */
const kept = 90;
/** The time window for rates and percentiles, in milliseconds. */
export const recently = 10_000;

export class Past {
  /** @type {Sample[]} */
  samples = [];
  node = "";

  /**
   * Adds a state. Earlier samples are dropped if the node has changed or restarted, or after a long pause.
   * @param {import("./api.js").State} state
   */
  add(state) {
    const sample = { time: state.time, latencies: state.latencies, metrics: new Map(state.metrics.map((m) => [m.Name, m.Value])) };
    const last = this.samples.at(-1);
    if (last?.time === sample.time) return;
    if (last) {
      const fell = [...last.metrics].some(([name, value]) => /^kvstore_.*_total$/.test(name) && (sample.metrics.get(name) ?? value) < value);
      const gap = sample.time - last.time;
      if (fell || state.status.NodeID !== this.node || gap < 0 || gap > 10 * state.pace) this.samples = [];
    }
    this.node = state.status.NodeID;
    this.samples = [...this.samples.slice(1 - kept), sample];
  }

  /** @returns {[Sample, Sample]} the first and last sample of the recent window, which are initially the same */
  recent() {
    const now = this.samples[this.samples.length - 1];
    return [this.samples.findLast((s) => now.time - s.time >= recently) ?? this.samples[0], now];
  }

  /** @param {string} name of a metric, without its prefix */
  value(name) {
    return this.samples.at(-1)?.metrics.get(`kvstore_${name}`) ?? 0;
  }

  /** @param {string} name of a counter, without its prefix */
  rate(name) {
    const [then, now] = this.recent();
    const more = this.value(name) - (then.metrics.get(`kvstore_${name}`) ?? 0);
    return now === then ? 0 : (1000 * more) / (now.time - then.time);
  }
}

/**
 * Returns the calls made between two samples, by operation and level. Combinations never used are omitted.
 * @param {Sample} then
 * @param {Sample} now
 * @returns {Calls[]}
 */
export function callsBetween(then, now) {
  return now.latencies.filter((l) => l.Count > 0).map((l) => {
    const before = then.latencies.find((b) => b.Call === l.Call && b.Level === l.Level);
    const calls = l.Count - (before?.Count ?? 0);
    const within = l.Within.map((n, i) => n - (before?.Within[i] ?? 0));
    return { call: l.Call, level: l.Level, calls, rate: calls && (1000 * calls) / (now.time - then.time), bounds: l.Bounds, within };
  });
}

/** @param {Calls[]} all */
export const rateOf = (all) => all.reduce((sum, c) => sum + c.rate, 0);

/**
 * Estimates a latency quantile in seconds from the histogram buckets. Returns NaN if there were no calls.
 * @param {Calls[]} all
 * @param {number} share
 */
export function percentile(all, share) {
  const rank = share * all.reduce((sum, c) => sum + c.calls, 0);
  if (!(rank > 0)) return NaN;
  let below = 0, from = 0;
  for (const [i, bound] of all[0].bounds.entries()) {
    const within = all.reduce((sum, c) => sum + c.within[i], 0);
    if (within >= rank) return (from + ((bound - from) * (rank - below)) / (within - below)) / 1e9;
    [below, from] = [within, bound];
  }
  return from / 1e9;
}
