// The last backup, the restore window and the last verification. Their grades are those of the findings.

function backupTiles(group, now) {
  if (!group.backup.enabled) return null;
  const { last_backup: last, last_verification: verified, running, windows } = group.backup, latest = windows.at(-1);
  const ago = at => `${duration(Math.max(0, now - timeOf(at)) / 1000)} ago`;
  const progress = running && `Running on ${running.member}${running.activity && `: ${running.activity}`}.`;
  const isVerifying = running?.job === 'verify';
  const tile = (label, check, title, ...lines) => {
    const problem = group.findings.find(found => found.check === check && found.grade !== 'ok');
    return h('div.panel', {}, h('h2.muted', {}, label), iconed(problem?.grade ?? (title ? 'ok' : 'unknown'), strong(title ?? 'None')),
      present([problem && capital(problem.text), lines]).map(line => h('p', {}, line)));
  };
  return h('section.tiles.backups', { 'aria-label': 'Backups' },
    tile('Last backup', 'backup', last && ago(last.ended_at),
      last && `${last.is_full ? 'Full' : 'Differential'} backup of ${bytes(last.size)}.`, group.backup.repo, !isVerifying && progress),
    tile('Restore window', 'restore window', latest && `${clock(timeOf(latest.from))} to ${clock(timeOf(latest.to))}`,
      group.backup.checked_at && `The archive was checked ${ago(group.backup.checked_at)}.`,
      windows.length > 1 && 'Earlier windows end at missing segments.'),
    tile('Last verification', 'verification', verified && ago(verified.at),
      verified ? !verified.error && `The test restore took ${duration(verified.seconds)}.` : h('code', {}, 'patronictl backup verify'),
      isVerifying && progress));
}
