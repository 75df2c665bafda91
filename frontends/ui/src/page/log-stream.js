// A bounded buffer of log lines from the server, merged by time.
import { requestStream, sleep, withQuery } from './api.js';
import { redraw, update } from './dom.js';
import { capitalize, now } from './format.js';

const LINES_MAX = 50_000;
const KEY_CHARS = 1000;
const RECONNECT_MS = 2000;
// Escape sequences and control characters are stripped, including colors.
const ESCAPES = /\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)?|[\x00-\x08\x0b-\x1f\x7f]/g;

// Identifies a line in a URL. Lines that were written together share a timestamp, and a long one may arrive in parts.
export function lineKey({ at, text }) {
  return `${at}-${[...text.slice(0, KEY_CHARS)].reduce((hash, char) => (hash * 31 + char.codePointAt(0)) >>> 0, 0)}`;
}

export class LogStream {
  lines = [];
  // The lines that match the filter. Without a filter, this is `lines` itself.
  matches = this.lines;
  filter = null;
  // The number of lines that tasks wrote, which excludes notes.
  received = 0;
  dropped = 0;
  isFollowing = true;
  selected = null;
  colors = new Map();
  // The newest timestamp, and its value at the last reconnect. Lines up to then are duplicates.
  newest = 0;
  resumedAt = 0;

  // `anchorKey` names a line to select and keep, instead of following the end.
  constructor(path, params, anchorKey) {
    this.anchorKey = anchorKey;
    this.isLive = Boolean(params.follow);
    this.receive(path, params);
  }

  setFilter(filter) {
    this.filter = filter;
    update(this, { matches: filter ? this.applyFilter(this.lines) : this.lines });
  }

  close() {
    this.isClosed = true;
    this.connection?.abort();
  }

  // Notes about missing output always match.
  applyFilter(lines) {
    return lines.filter(({ task, isNote, text }) => isNote || this.filter.test(text) || this.filter.test(task));
  }

  async receive(path, params) {
    while (!this.isClosed) {
      this.connection = new AbortController();
      const { signal } = this.connection;
      const resume = this.resumedAt > 0 && { tail: 0, since: Math.floor(this.resumedAt) };
      try {
        for await (const batch of requestStream(withQuery(path, { ...params, ...resume }), { signal })) {
          const failure = batch.at(-1)?.[3] === 'error' && batch.pop();
          this.add(batch);
          if (failure) throw new Error(capitalize(failure[4]));
        }
      } catch (error) {
        if (!signal.aborted) update(this, { error });
      }
      if (!this.isLive) break;
      // The cluster ends the stream if a service is removed, or the daemon is restarted.
      do await sleep(RECONNECT_MS); while (document.hidden);
      this.resumedAt = this.newest;
    }
    update(this, { isDone: true });
  }

  add(batch) {
    let previous = this.lines.at(-1)?.at || now();
    const added = batch.filter(([at]) => !at || at > this.resumedAt).map(([at, task, taskId, kind, raw, isPartial]) => {
      previous = at || previous;
      if (task) this.newest = Math.max(this.newest, previous);
      if (kind !== 'note') this.received += 1;
      if (!this.colors.has(task)) this.colors.set(task, this.colors.size % 8);
      // If a process redraws a line with carriage returns, keep the last version.
      const text = raw.replace(/\r$/, '').replace(/^.*\r/s, '').replace(ESCAPES, '');
      return { at: previous, task, taskId, isNote: kind === 'note', text, isPartial };
    });
    merge(this.lines, added);
    if (this.filter) merge(this.matches, this.applyFilter(added));
    if (this.anchorKey) this.keepAnchor(added);
    const dropped = this.lines.splice(0, this.lines.length - LINES_MAX);
    if (this.filter) this.matches.splice(0, this.applyFilter(dropped).length);
    this.dropped += dropped.length;
    this.error = null;
    redraw();
  }

  // Selects the anchor when it arrives, and stops before later lines would push it out of the buffer.
  keepAnchor(added) {
    if (!this.anchor) {
      const at = Number.parseFloat(this.anchorKey);
      this.anchor = added.find((line) => line.at === at && lineKey(line) === this.anchorKey);
      if (!this.anchor) return;
      Object.assign(this, { selected: this.anchor, isFollowing: false, isAnchored: true });
    }
    const end = this.lines.indexOf(this.anchor) + LINES_MAX / 2;
    if (this.lines.length <= end) return;
    this.lines.splice(end, Infinity, { at: this.lines[end].at, task: '', isNote: true, text: 'Later lines are not shown.' });
    this.setFilter(this.filter);
    this.close();
  }
}

// Merges lines by timestamp. Lines from different nodes arrive slightly out of order.
function merge(all, lines) {
  const oldest = lines.reduce((oldest, { at }) => Math.min(oldest, at), Infinity);
  const from = all.findLastIndex(({ at }) => at <= oldest) + 1;
  for (const line of all.splice(from).concat(lines).sort((a, b) => a.at - b.at)) all.push(line);
}
