// The cluster as it is now.

const SITE_TAGS = ['site', 'dc', 'datacenter', 'zone', 'az', 'region', 'location'];
const FAULTS = { diverged: 'Has diverged from the leader', missing_wal: 'The WAL that it needs has been removed' };
const WITNESS_STATES = { true: ['ok', 'Running'], false: ['critical', 'Does not vote'], null: ['unknown', 'Not checked yet'] };
const MAX_DEPTH = 3;
const MAX_POSITIONS = 600;
// A cluster with more members is shown as a table.
const MAX_CARDS = 8;
const MAX_FINDINGS = 40;
let chosenTag = null;
const leaderPositions = new Map();
const leaseEnds = new Map();

const groupName = group => (group.group ? `Worker group ${group.group}` : 'Coordinator');
const tagText = value => (typeof value === 'string' ? value : JSON.stringify(value));
const subject = finding =>
  (finding.check === 'store' ? 'DCS' : capital(finding.check)) + (finding.member ? ` · ${finding.member}` : '');

// The age of the last replayed commit overstates the lag after an idle period.
// The last time the leader was seen at the standby's position is a second upper bound.
// Without either, the standby has lagged at least as long as this page has watched it.
function refineLag(group, time) {
  const positions = [...(leaderPositions.get(group.group) ?? []).slice(-MAX_POSITIONS), [time, group.position]];
  leaderPositions.set(group.group, positions);
  for (const member of group.members.filter(member => member.lag)) {
    const seen = positions.findLast(([, position]) => position <= group.position - member.lag);
    if (seen) member.lag_seconds = Math.min(member.lag_seconds ?? Infinity, Math.ceil((time - seen[0]) / 1000));
    member.watched_seconds = Math.floor((time - positions[0][0]) / 1000);
  }
}

function lagText({ lag, lag_seconds, watched_seconds }) {
  if (!lag) return '0 B · 0 s';
  if (lag_seconds == null && !watched_seconds) return bytes(lag);
  return `${bytes(lag)} · ${lag_seconds == null ? `≥ ${duration(watched_seconds)}` : `≤ ${duration(lag_seconds || 1)}`}`;
}

// The tone, the headline, and the line below it.
function verdict(state) {
  const problems = state.groups.flatMap(group => {
    const where = group.group === null ? '' : `${groupName(group)}: `, { grade, title, text } = group.commits;
    return [
      !group.leader && ['critical', `${where}No leader`, group.successor],
      grade === 'critical' && [grade, where + title, text],
      ...group.findings.map(found => [found.grade, where + (found.grade === 'critical' ? 'At risk' : 'Needs attention'),
        `${subject(found)}: ${found.text}`]),
    ].filter(Boolean);
  });
  if (state.store_failed) problems.unshift(['critical', 'The DCS does not respond', `As seen from ${state.name}.`]);
  const members = count(state.groups.flatMap(group => group.members).length, 'member');
  const leaders = state.groups.map(group => group.leader).join(', ');
  return problems.find(([tone]) => tone === 'critical') ?? problems.find(([tone]) => tone === 'warning')
    ?? ['ok', 'Healthy', `${members}, led by ${leaders}.`];
}

// The lease that the leader reported last. If this page has seen none, the lease ends within ttl.
function trackLease(group, time) {
  const leader = group.members.find(member => member.name === group.leader), known = leaseEnds.get(group.group);
  if (leader?.reachable || known?.leader !== group.leader) {
    const isKnown = leader?.lease != null;
    leaseEnds.set(group.group, { leader: group.leader, isKnown, at: time + 1000 * (isKnown ? leader.lease + 1 : group.ttl) });
  }
  const { at, isKnown } = leaseEnds.get(group.group), left = Math.ceil((at - time) / 1000);
  group.lease_text = left > 0
    ? `Its lease ends ${isKnown ? 'in' : 'within'} ${duration(left)} unless it is renewed.`
    : 'It may still be renewing its lease.';
}

function tiles(group) {
  const tile = (label, tone, title, text) =>
    h('div.panel', {}, h('h2.muted', {}, label), iconed(tone, strong(title)), h('p', {}, text));
  const leader = group.members.find(member => member.name === group.leader);
  const decision = leader?.latest?.decision;
  let about = group.leader ? `It holds the leader key, but its agent does not respond. ${group.lease_text}` : 'No member holds the leader key.';
  if (leader?.reachable) about = decision ? `It ${decision.what}: ${decision.why}.` : 'It holds the leader key.';
  const label = group.leader ? 'If the leader failed now' : 'Next leader';
  return h('div.tiles', {},
    tile('Leader', leader ? memberTone(group, leader) : 'critical', group.leader ?? 'None', about),
    tile('Commits', group.commits.grade, group.commits.title, group.commits.text),
    group.automatic
      ? tile(label, 'ok', group.successor.slice(0, -1), group.loss[0])
      : tile(label, 'warning', 'No automatic failover', [group.successor, ...group.loss].join(' ')),
    group.witnesses.map(({ name, running, address }) => tile(`Witness ${name}`, ...WITNESS_STATES[running], address)));
}

function siteTiles(group) {
  return group.sites.length > 0 && h('div.tiles.sites', {}, group.sites.map(site => h('div.panel', {},
    h('h2.muted', {}, `If site ${site.name} were lost now`), iconed(site.grade, strong(site.text[1].slice(0, -1))),
    h('p', {}, [...site.text.slice(2), site.text[0]].join(' ')))));
}

function memberTone(group, member) {
  if (!member.reachable || member.replication_fault || /failed|crashed|stopped|unknown/.test(member.state)) return 'critical';
  if (member.awaits_delay) return 'ok';
  const isFit = member.role === 'leader' ? member.state === 'running' : /streaming|archive/.test(member.state);
  return isFit && !(member.lag > group.maximum_lag) ? 'ok' : 'warning';
}

// A reporting member is shown with that role, also while its host is off.
function roleName(group, member) {
  if (!Object.hasOwn(group.reporting, member.name)) return capital(member.role.replace('_', ' '));
  const delay = group.reporting[member.name];
  return delay ? `Reporting, ${duration(delay)} delayed` : 'Reporting';
}

function memberNotes(group, member) {
  const { progress } = member, decision = member.latest?.decision, leads = member.name === group.leader;
  const isUnusual = decision && (decision.kind !== 'other' || member.state !== 'streaming');
  const note = (tone, text) => h('div.muted', { 'data-key': tone }, iconed(tone, text));
  const prospect = () => {
    if (member.in_line) return note('ok', capital(member.in_line));
    return member.obstacle ? note('unknown', `Cannot take over: ${member.obstacle}`) : note('ok', 'Can take over');
  };
  return [
    !leads && member.server_role === 'primary' && member.lsn && note('critical', 'Runs as a primary without the leader key'),
    member.replication_fault && note('critical', FAULTS[member.replication_fault] ?? member.replication_fault),
    !leads && isUnusual && note('unknown', `It ${decision.what}: ${decision.why}`),
    progress && h('label.muted', {}, `${progress.work}: ${bytes(progress.bytes)}`, h('progress', { max: 100, value: progress.percent })),
    member.awaits_delay && note('ok', 'Replay waits for its delay'),
    member.pending_restart && note('warning', 'A restart is pending'),
    member.scheduled_restart && note('unknown', `Restart scheduled for ${member.scheduled_restart}`),
    !leads && member.reachable && prospect(),
  ];
}

function memberCard(group, member, siteTag) {
  const tone = memberTone(group, member), leads = member.name === group.leader;
  const fact = (name, value) => value != null && h('div', {}, h('dt', {}, name), h('dd', {}, value));
  const from = member.sync_state && member.upstream && member.state === 'streaming' ? ` from ${member.upstream}` : '';
  const silence = member.role === 'absent' ? 'Its member key is missing' : 'Its agent does not respond';
  const tags = Object.entries(member.tags).filter(([name]) => name !== siteTag);
  return h(`article.member.${leads ? 'leader' : ''}.${tone === 'critical' ? 'down' : ''}`, { 'data-key': member.name },
    h('header', {}, h('h3', {}, member.name), h('span.badge', {}, roleName(group, member))),
    iconed(tone, member.reachable ? capital(member.state) + from : silence, ' ',
      member.host && h('small', {}, `· ${member.host}:${member.port}`)),
    h('dl', {}, member.lag != null && fact('Replay lag', lagText(member)),
      member.lease != null && fact('Lease', `${member.lease} of ${group.ttl} s`),
      fact('Timeline', member.timeline), fact('LSN', member.lsn)),
    memberNotes(group, member),
    h('div.controls', { 'data-key': 'tags' }, tags.map(([name, value]) => h('span.badge', {}, `${name}: ${tagText(value)}`))),
    h('div.controls', { 'data-key': 'actions' }, memberButtons(group, member)));
}

// Members whose keys have expired are known only from the findings.
function absentMembers(group) {
  const names = new Set(present([group.leader, group.findings.map(found => found.member)]));
  group.members.forEach(member => names.delete(member.name));
  return [...names].map(name => ({ name, role: 'absent', tags: {} }));
}

// The limit also breaks a cycle of replicatefrom tags.
function depth(group, member, limit = MAX_DEPTH) {
  if (member.name === group.leader || !limit) return 0;
  const upstream = group.members.find(other => other.name === member.upstream);
  return 1 + (upstream ? depth(group, upstream, limit - 1) : 0);
}

function memberRow(group, member, hasSites) {
  const isUnusual = note => note && note.dataset.key !== 'ok';
  return h('tr', { 'data-key': member.name }, h('th', { scope: 'row' }, member.name),
    [hasSites && (member.site ?? ''), roleName(group, member),
      iconed(memberTone(group, member), member.reachable ? capital(member.state) : 'No response'),
      member.upstream ?? '', member.lag == null ? '' : lagText(member), member.timeline ?? '',
    ].filter(cell => cell !== false).map(cell => h('td', {}, cell)),
    h('td.notes', {}, memberNotes(group, member).filter(isUnusual)), h('td', {}, h('div.controls', {}, memberButtons(group, member))));
}

function memberTable(group, members) {
  const hasSites = members.some(member => member.site);
  const titles = present(['Member', hasSites && 'Site', 'Role', 'State', 'Upstream', 'Replay lag', 'Timeline', 'Notes']);
  return h('section.panel.deep', {}, h('header', {}, h('h2', {}, 'Members'), h('div.controls', {}, groupButtons(group))),
    h('div.many', { tabindex: 0, role: 'region', 'aria-label': 'Members' }, h('table', {},
      h('thead', {}, h('tr', {}, titles.map(title => h('th', { scope: 'col' }, title)), h('td', {}))),
      h('tbody', {}, members.map(member => memberRow(group, member, hasSites))))));
}

function topology(group) {
  const members = [...group.members, ...absentMembers(group)].sort((a, b) => depth(group, a) - depth(group, b));
  if (members.length > MAX_CARDS) return memberTable(group, members);
  const tagsOf = member => (member.site ? { ...member.tags, site: member.site } : member.tags);
  const tags = [...new Set(members.flatMap(member => Object.keys(tagsOf(member))))];
  const tag = (chosenTag === null ? SITE_TAGS : [chosenTag]).find(name => tags.includes(name));
  const siteOf = member => tag && (Object.hasOwn(tagsOf(member), tag) ? `${tag}: ${tagText(tagsOf(member)[tag])}` : `${tag} unknown`);
  const levels = [...Array(Math.max(0, ...members.map(member => depth(group, member))) + 1).keys()];
  const cards = (site, level) => members.filter(member => siteOf(member) === site && depth(group, member) === level)
    .map(member => memberCard(group, member, tag));
  const options = ['', ...tags].map(name => h('option', { value: name, selected: name === tag ? '' : null }, name || 'none'));
  return h(`section.panel.${levels.length > 2 ? 'deep' : ''}`, {},
    h('header', {}, h('h2', {}, 'Members'), h('div.controls', {},
      tags.length > 0 && h('label.muted', {}, 'Group by tag ', h('select', {}, options)), groupButtons(group))),
    h('div.topology', {}, h('svg.edges', { 'aria-hidden': true }),
      [...new Set(members.map(siteOf))].map(site => h('div.site', {}, site && h('p.muted', {}, site),
        h('div.levels', {}, levels.map(level => h('div.level', {}, cards(site, level))))))),
    h('p.muted.legend', { 'aria-hidden': true }, 'Thick line: synchronous · thin: asynchronous · dashed: not known to stream'));
}

// Runs after layout, because the lines connect the cards wherever they are.
function drawEdges(group, container) {
  const frame = container.getBoundingClientRect();
  const boxes = new Map([...container.querySelectorAll('.member')].map(card => {
    const { x, y, width, height } = card.getBoundingClientRect();
    return [card.dataset.key, { left: x - frame.x, right: x + width - frame.x, y: y + height / 2 - frame.y }];
  }));
  patch(container.firstChild, group.members.filter(member => boxes.has(member.upstream)).map(member => {
    const from = boxes.get(member.upstream), to = boxes.get(member.name), middle = (from.right + to.left) / 2;
    const d = to.left > from.right
      ? `M${from.right} ${from.y}C${middle} ${from.y} ${middle} ${to.y} ${to.left} ${to.y}`
      : `M${from.left + 9} ${from.y}V${to.y}H${to.left}`;
    const style = { sync: 'synchronous', quorum: 'synchronous', null: 'broken' }[member.sync_state] ?? '';
    return h(`path.${style}`, { d });
  }));
}

function findings(group) {
  const list = all => h('ul', {}, all.map(found => h('li', {},
    iconed(found.grade, strong(subject(found)), h('p', {}, withCode(found.text)), h('small', {}, withCode(found.advice))))));
  const more = all => all.length > MAX_FINDINGS && h('p.muted', {}, `${all.length - MAX_FINDINGS} more.`);
  const open = group.findings.filter(found => found.grade !== 'ok'), passed = group.findings.filter(found => found.grade === 'ok');
  return h('section.panel.findings', {}, h('header', {}, h('h2', {}, 'Findings'), h('code.muted', {}, 'patronictl doctor')),
    open.length ? [list(open.slice(0, MAX_FINDINGS)), more(open)] : iconed('ok', 'Nothing needs attention.'),
    h('details', {}, h('summary', {}, `${count(passed.length, 'check')} passed`), list(passed.slice(0, MAX_FINDINGS)), more(passed)));
}

function renderCluster(state) {
  const [tone, title, text] = verdict(state);
  patch($('verdict'), iconed(tone, strong(title), h('small', { 'aria-live': 'off' }, text)));
  patch($('groups'), state.groups.map(group => {
    const planned = group.scheduled_switchover;
    return h('div.group', { 'data-key': group.group },
      group.group !== null && h('h2', {}, groupName(group)),
      group.operation && h('aside', {}, banner('unknown', `Operation: ${group.operation}.`)),
      planned && h('aside', {}, banner('unknown', `A switchover to ${planned.to ?? 'the best candidate'} is scheduled for ${planned.at}.`)),
      tiles(group), siteTiles(group), backupTiles(group, state.time),
      group.connect && h('p.muted.uri', {}, "To connect, run on the application's host: ", h('code', {}, group.connect)),
      group.drivers?.length > 0 && h('details.drivers', {}, h('summary', {}, 'Connection strings without a local proxy'),
        group.drivers.map(({ name, string, note }) => h('p.muted.uri', {}, `${name}: `, h('code', {}, string), note && [h('br', {}), note]))),
      h('div.columns', {}, topology(group), findings(group)));
  }));
  [...$('groups').children].forEach((section, index) => {
    const container = section.querySelector('.topology');
    if (container) drawEdges(state.groups[index], container);
  });
}

