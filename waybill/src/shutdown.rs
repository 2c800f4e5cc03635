//! Signal handling for commands that have nothing to drain.

use tokio::signal::unix::{SignalKind, signal};

/// By shell convention, a program ended by a signal exits with this plus the signal's number.
const SIGNAL_EXIT_BASE: i32 = 128;

/// Exits immediately on SIGTERM or Ctrl-C. Must be called within a runtime.
///
/// The kernel normally does this, but a container's first process ignores unhandled signals.
pub(crate) fn exit_on_signal() {
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        // If no handler can be installed, the signal keeps its default action.
        let Ok(mut signals) = signal(kind) else { continue };
        tokio::spawn(async move {
            if signals.recv().await.is_some() {
                // Skip the runtime's shutdown, which would wait for a command blocked on a pipe.
                std::process::exit(SIGNAL_EXIT_BASE + kind.as_raw_value());
            }
        });
    }
}
