// The words for the health of the cluster and its members, from a /v1/status response. Without a
// leader no member is `healthy`, not even the one that responds, so that field alone says too little.

/** Whether the member has responded to the node that serves the page. */
export const isUp = (member) => member.api_addr !== '';

export const votersOf = ({ members }) => members.filter((m) => m.role !== 'learner');

export const quorumOf = (status) => Math.floor(votersOf(status).length / 2) + 1;

/** Says what a node without a leader lacks. */
export function leaderlessText(status) {
  return votersOf(status).filter(isUp).length < quorumOf(status) ? 'no quorum' : 'no leader';
}

export function healthText(member, status) {
  if (member.healthy) return 'healthy';
  if (!isUp(member)) return member.problem || 'unreachable';
  if (status.leader !== '') return member.problem || 'up, lagging or not serving';
  const text = `up, ${leaderlessText(status)}`;
  return member.problem ? `${text}; ${member.problem}` : text;
}
