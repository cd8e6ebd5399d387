// How many more failures a cluster tolerates.

/**
 * A voter that responds is not available if it has no leader, is faulty, or is cut off from another voter.
 * @param {{ voters: number, responding: number, available: number }} counts
 * @returns {{ level: "good" | "warn" | "bad", title: string, detail: string }}
 */
export function tolerance({ voters, responding, available }) {
  const quorum = Math.floor(voters / 2) + 1;
  const spare = available - quorum;

  const respond = `${responding} of ${voters} voting ${voters === 1 ? "member responds" : "members respond"}`;
  const unusable = responding >= quorum && available < responding ? `, but the cluster cannot rely on ${responding - available} of them` : "";
  const detail = `${respond}${unusable}; quorum\u00a0is\u00a0${quorum}.`;

  if (spare > 0) return { level: "good", title: `Tolerates ${spare} more ${spare === 1 ? "failure" : "failures"}`, detail };
  return { level: spare === 0 ? "warn" : "bad", title: spare === 0 ? "Tolerates no further failure" : "Too few members for a quorum", detail };
}
