//! The signals that end a worker.

use futures::future::{FutureExt as _, OptionFuture};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::Failure;
use crate::shutdown::SIGNAL_ECHO;

/// The meaning of a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StopRequest {
    /// SIGTERM or Ctrl-C. A second one stops the jobs.
    Terminate,
    /// SIGHUP. A closed terminal may send several, so it only ever drains.
    HangUp,
}

pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// `None` under `nohup`.
    hangup: Option<Signal>,
    last: Option<SignalKind>,
}

impl Signals {
    pub(super) fn catch() -> Result<Self, Failure> {
        let catch = |kind| {
            signal(kind).map_err(|error| Failure::failed(format!("cannot catch signals: {error}")))
        };
        let hangup = Some(SignalKind::hangup())
            .filter(|kind| !waybill_ops::platform::ignores(kind.as_raw_value()));
        Ok(Self {
            terminate: catch(SignalKind::terminate())?,
            interrupt: catch(SignalKind::interrupt())?,
            hangup: hangup.map(catch).transpose()?,
            last: None,
        })
    }

    pub(super) async fn next(&mut self) -> StopRequest {
        let hangup = OptionFuture::from(self.hangup.as_mut().map(Signal::recv));
        self.last = tokio::select! {
            _ = self.terminate.recv() => Some(SignalKind::terminate()),
            _ = self.interrupt.recv() => Some(SignalKind::interrupt()),
            Some(_) = hangup => return StopRequest::HangUp,
        };
        StopRequest::Terminate
    }

    /// Waits a moment, and discards a repetition of the last SIGTERM or Ctrl-C.
    pub(super) async fn skip_echo(&mut self) {
        let signal = match self.last {
            Some(kind) if kind == SignalKind::terminate() => &mut self.terminate,
            Some(_) => &mut self.interrupt,
            None => return,
        };
        tokio::time::sleep(SIGNAL_ECHO).await;
        signal.recv().now_or_never();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Signals this process, and returns when the signal has arrived.
    async fn raise(kind: SignalKind) {
        let mut witness = signal(kind).expect("a handler");
        let words = [format!("-{}", kind.as_raw_value()), std::process::id().to_string()];
        assert!(std::process::Command::new("kill").args(words).status().expect("kill").success());
        witness.recv().await;
    }

    #[tokio::test]
    async fn only_the_same_signal_is_an_echo() {
        let (terminate, interrupt) = (SignalKind::terminate(), SignalKind::interrupt());
        for pair in [[terminate, terminate], [interrupt, interrupt], [terminate, interrupt]] {
            let mut signals = Signals::catch().expect("handlers");
            raise(pair[0]).await;
            assert_eq!(signals.next().await, StopRequest::Terminate);
            raise(pair[1]).await;
            signals.skip_echo().await;
            assert_eq!(signals.next().now_or_never().is_some(), pair[0] != pair[1], "{pair:?}");
        }
    }
}
