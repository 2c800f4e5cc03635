// All workers of a process share one listener for each signal, since Node warns of the eleventh.

export const SIGNALS = ["SIGTERM", "SIGINT"] as const;

const listeners = new Set<(signal: string) => void>();

function dispatch(signal: string): void {
  for (const listener of [...listeners]) listener(signal);
}

/** Returns the function that removes the listener. */
export function listenToSignals(listener: (signal: string) => void): () => void {
  if (listeners.size === 0) for (const name of SIGNALS) process.on(name, dispatch);
  listeners.add(listener);
  return () => {
    listeners.delete(listener);
    if (listeners.size === 0) for (const name of SIGNALS) process.off(name, dispatch);
  };
}
