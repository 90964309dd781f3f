// The last incidents. The events of each are folded beneath it.

// The first events of an incident come before writes stop, and the last ones after a standby is back.
const INCIDENT_MARGIN = 3000;
// A planned stop is decided earlier by the duration of a checkpoint.
const MAX_PREPARATION = 300000;

const timeOf = text => (text ? Date.parse(text) : null);

// The time of an incident's first event. For a planned one, that is the old leader's last decision before it stopped.
function startOf(incident, events, group) {
  const began = timeOf(incident.began_at);
  const isDecision = event => incident.planned && event.group === group && event.member === incident.old_leader && !event.observed
    && event.at <= began && event.at >= began - MAX_PREPARATION;
  return Math.min(began - INCIDENT_MARGIN, events.findLast(isDecision)?.at ?? Infinity);
}

function belongsTo(incident, start, event, group) {
  const end = timeOf(incident.redundant_at ?? incident.ended_at) ?? Infinity;
  return event.group === group && event.at >= start && event.at <= end + INCIDENT_MARGIN;
}

function downtimeText({ downtime_seconds: seconds, downtime_is_estimate: isEstimate, ended_at: ended }) {
  if (seconds == null) return ended ? null : 'ongoing';
  return (isEstimate ? 'about ' : '') + (seconds < 120 ? `${seconds.toFixed(1)} s` : duration(seconds));
}

function incidentCard(incident, events) {
  const began = timeOf(incident.began_at), loss = incident.wal_lost;
  const fact = (name, value) => value != null && h('div', {}, h('dt', {}, name), h('dd', {}, value));
  const time = text => (text ? clock(timeOf(text)) : null);
  const hasLost = loss.min_bytes > 0 || loss.max_bytes > 0;
  const tone = !incident.ended_at || (hasLost && !loss.synchronous) ? 'critical' : incident.planned ? 'ok' : 'warning';
  return h('article.incident', { 'data-key': `${incident.ended_at ?? 'ongoing'} ${incident.timeline}` },
    h('header', {}, iconed(tone, strong(incident.summary)),
      h('div.controls', {}, h('span.badge', {}, incident.planned ? 'Planned' : 'Unplanned'),
        h('a', { href: linkTo(began), title: 'Link to this moment' }, h('time', {}, clock(began))))),
    h('dl', {}, fact('Write downtime', downtimeText(incident)),
      fact('WAL lost', loss.text + (loss.synchronous && loss.text !== 'none' ? ', but no confirmed commit' : '')),
      fact('Writes resumed', time(incident.writes_resumed_at)), fact('Standby back', time(incident.redundant_at)),
      fact('Requested by', incident.requested_by)),
    loss.unconfirmed_by?.length > 0
      && h('p.muted', {}, `Not ruled out as a leader in between: ${loss.unconfirmed_by.join(', ')}.`),
    incident.others.length > 0
      && h('p.muted', {}, incident.others.map(other => `${other.member} did not win: ${other.reason}.`).join(' ')),
    events.length > 0 && h('details', {}, h('summary', {}, count(events.length, 'event')),
      h('ol.events', {}, events.slice(-MAX_LISTED).reverse().map(event => eventItem(event, false)))));
}

// Returns the events that belong to none of them. The incidents are newest first.
function renderIncidents(state, events) {
  const folded = new Map([undefined, ...state.incidents].map(incident => [incident, []]));
  const starts = state.incidents.map(incident => startOf(incident, events, state.group));
  events.forEach(event => folded.get(state.incidents.find((incident, n) => belongsTo(incident, starts[n], event, state.group))).push(event));
  patch($('incidents'), state.incidents.length > 0 && h('section.panel', {},
    h('header', {}, h('h2', {}, 'Incidents'), h('code.muted', {}, 'patronictl incidents')),
    state.incidents.map(incident => incidentCard(incident, folded.get(incident)))));
  return new Set(folded.get(undefined));
}
