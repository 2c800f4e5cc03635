//! Signal handling for commands that have nothing to drain.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{FutureExt, pending, select};
use tokio::signal::unix::{SignalKind, signal};

/// By shell convention, a program ended by a signal exits with this plus the signal's number.
const SIGNAL_EXIT_BASE: i32 = 128;

/// A signal that is repeated so soon counts once: `timeout` signals its child, and then the group.
pub(crate) const SIGNAL_ECHO: Duration = Duration::from_millis(50);

/// Whether the command has taken the first signal over.
static IS_DEFERRED: AtomicBool = AtomicBool::new(false);

/// Exits immediately on SIGTERM or Ctrl-C. Must be called within a runtime.
///
/// The kernel normally does this, but a container's first process ignores unhandled signals.
pub(crate) fn exit_on_signal() {
    // Skip the runtime's shutdown, which would wait for a command blocked on a pipe.
    let first = signalled();
    tokio::spawn(async {
        let code = first.await;
        if !IS_DEFERRED.load(Ordering::SeqCst) {
            std::process::exit(code);
        }
        tokio::time::sleep(SIGNAL_ECHO).await;
        std::process::exit(signalled().await)
    });
}

/// Like [`signalled`], for a command with something left to say. A second signal still exits.
pub(crate) fn deferred() -> impl Future<Output = i32> + Send {
    let first = signalled();
    IS_DEFERRED.store(true, Ordering::SeqCst);
    first
}

/// Catches SIGTERM and Ctrl-C from now on. Resolves to the exit code for the first to arrive.
pub(crate) fn signalled() -> impl Future<Output = i32> + Send {
    let [terminate, interrupt] = [SignalKind::terminate(), SignalKind::interrupt()].map(|kind| {
        let signals = signal(kind);
        Box::pin(async move {
            // If no handler can be installed, the signal keeps its default action.
            let Ok(mut signals) = signals else { return pending().await };
            match signals.recv().await {
                Some(()) => SIGNAL_EXIT_BASE + kind.as_raw_value(),
                None => pending().await,
            }
        })
    });
    select(terminate, interrupt).map(|first| first.factor_first().0)
}
