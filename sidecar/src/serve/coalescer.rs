//! Delays a write briefly so that more responses share one system call.

use std::{
    future::Future,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures::task::AtomicWaker;

/// Defers the first write after a flush until all runnable tasks have run.
///
/// Each response has its own task and wakes the writer, which would otherwise send it alone. An
/// idle server adds no delay.
#[derive(Default)]
pub(super) struct WriteCoalescer {
    state: State,
}

#[derive(Default)]
enum State {
    /// No data is pending.
    #[default]
    Flushed,
    /// Other tasks run first.
    Waiting(Arc<YieldSignal>),
    /// Writes proceed until the next flush.
    Writing,
}

/// Records that the runnable tasks have run, and wakes the writer.
#[derive(Default)]
struct YieldSignal {
    over: AtomicBool,
    waiting: AtomicWaker,
}

impl Wake for YieldSignal {
    fn wake(self: Arc<Self>) {
        self.over.store(true, Ordering::Release);
        self.waiting.wake();
    }
}

impl WriteCoalescer {
    /// Ready when it is time to write.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let State::Flushed = self.state {
            let signal = Arc::new(YieldSignal::default());
            let waker = Waker::from(Arc::clone(&signal));
            // One poll is enough: it makes the runtime call the waker after the other tasks.
            if pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&waker)).is_ready() {
                signal.over.store(true, Ordering::Release);
            }
            self.state = State::Waiting(signal);
        }
        if let State::Waiting(signal) = &self.state {
            signal.waiting.register(context.waker());
            if !signal.over.load(Ordering::Acquire) {
                return Poll::Pending;
            }
            self.state = State::Writing;
        }
        Poll::Ready(())
    }

    /// Records a flush, after which the next write waits again.
    pub(super) fn flushed(&mut self) {
        if let State::Writing = self.state {
            self.state = State::Flushed;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, sync::atomic::AtomicUsize};

    use super::*;

    /// Starts tasks that each count themselves once they run.
    fn start(count: usize, ran: &Arc<AtomicUsize>) {
        for _ in 0..count {
            let ran = Arc::clone(ran);
            tokio::spawn(async move { ran.fetch_add(1, Ordering::SeqCst) });
        }
    }

    #[tokio::test]
    async fn ready_tasks_run_before_the_first_write_after_a_flush() {
        let (mut coalescer, ran) = (WriteCoalescer::default(), Arc::new(AtomicUsize::new(0)));
        start(20, &ran);
        poll_fn(|context| coalescer.poll(context)).await;
        assert_eq!(ran.load(Ordering::SeqCst), 20);

        start(1, &ran);
        poll_fn(|context| coalescer.poll(context)).await;
        assert_eq!(ran.load(Ordering::SeqCst), 20, "until the flush, writing goes on at once");

        coalescer.flushed();
        poll_fn(|context| coalescer.poll(context)).await;
        assert_eq!(ran.load(Ordering::SeqCst), 21);
    }

    #[tokio::test]
    async fn being_polled_early_does_not_end_the_wait() {
        let (mut coalescer, ran) = (WriteCoalescer::default(), Arc::new(AtomicUsize::new(0)));
        start(20, &ran);
        poll_fn(|context| {
            // This happens when a response wakes the writer.
            for _ in 0..3 {
                assert!(coalescer.poll(context).is_pending());
            }
            Poll::Ready(())
        })
        .await;
        poll_fn(|context| coalescer.poll(context)).await;
        assert_eq!(ran.load(Ordering::SeqCst), 20);
    }

    #[tokio::test]
    async fn a_flush_while_others_run_changes_nothing() {
        let (mut coalescer, ran) = (WriteCoalescer::default(), Arc::new(AtomicUsize::new(0)));
        start(20, &ran);
        poll_fn(|context| {
            assert!(coalescer.poll(context).is_pending());
            coalescer.flushed();
            Poll::Ready(())
        })
        .await;
        poll_fn(|context| coalescer.poll(context)).await;
        assert_eq!(ran.load(Ordering::SeqCst), 20);
    }

    #[test]
    fn the_wait_ends_even_without_a_runtime() {
        let mut coalescer = WriteCoalescer::default();
        let mut context = Context::from_waker(Waker::noop());
        while coalescer.poll(&mut context).is_pending() {}
    }
}
