//! The size and the keys of a terminal, and whether a person is at it.

use std::io::{IsTerminal, Read};

use rustix::termios::{self, LocalModes, OptionalActions, SpecialCodeIndex, Termios};
use tokio::sync::oneshot;

/// The size of a screen, in characters.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Size {
    pub(crate) columns: usize,
    pub(crate) rows: usize,
}

/// Returns whether a person typed this command. A script has its caller's terminal too.
///
/// An interactive shell makes each command the leader of a process group, and a script does not.
/// The command of `kubectl exec -it`, `docker exec -it` or `ssh -t` is such a leader too.
pub(crate) fn is_typed() -> bool {
    waybill_ops::platform::leads_group()
}

/// Returns the size of the terminal at standard output, or 80 × 24.
pub(crate) fn size() -> Size {
    match termios::tcgetwinsize(std::io::stdout()) {
        Ok(size) if size.ws_col > 0 && size.ws_row > 0 => {
            Size { columns: size.ws_col.into(), rows: size.ws_row.into() }
        }
        _ => Size { columns: 80, rows: 24 },
    }
}

fn set_modes(modes: &Termios) {
    // The terminal may have been closed.
    let _closed = termios::tcsetattr(std::io::stdin(), OptionalActions::Drain, modes);
}

/// Keeps the terminal at standard input from showing typed keys, until it is dropped.
pub(crate) struct Keys {
    saved: Option<Termios>,
}

impl Keys {
    /// Passes on each key at once.
    pub(crate) fn open() -> Self {
        Self::with(|modes| {
            modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
            modes.special_codes[SpecialCodeIndex::VMIN] = 1;
        })
    }

    /// Passes on whole lines, for a secret.
    pub(crate) fn hidden() -> Self {
        Self::with(|modes| modes.local_modes.remove(LocalModes::ECHO))
    }

    fn with(change: impl FnOnce(&mut Termios)) -> Self {
        let saved = termios::tcgetattr(std::io::stdin()).ok();
        if let Some(mut modes) = saved.clone() {
            change(&mut modes);
            set_modes(&modes);
        }
        Self { saved }
    }

    /// Resolves when `q` is pressed; never if standard input is no terminal or ends.
    pub(crate) async fn quit(&self) {
        let (pressed, waiting) = oneshot::channel();
        if std::io::stdin().is_terminal() {
            std::thread::spawn(move || {
                let mut keys = std::io::stdin().lock().bytes().map_while(Result::ok);
                if keys.any(|key| key.eq_ignore_ascii_case(&b'q')) {
                    let _gone = pressed.send(());
                }
            });
        }
        if waiting.await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        if let Some(saved) = &self.saved {
            set_modes(saved);
        }
    }
}

/// Breaks a line at spaces, so that its parts fit `columns`. The later ones are indented.
pub(crate) fn wrap(line: &str, columns: usize) -> String {
    const INDENT: &str = "\n   ";
    let (mut out, mut used) = (String::new(), 0);
    for word in line.split_inclusive(' ') {
        if used + word.trim_end().chars().count() > columns && used > INDENT.len() {
            out.truncate(out.trim_end().len());
            out += INDENT;
            used = INDENT.len() - 1;
        }
        out += word;
        used += word.chars().count();
    }
    out
}

/// Shortens a text to `columns`, and marks the cut.
pub(crate) fn cut(text: &str, columns: usize) -> String {
    match text.chars().count() > columns {
        true => text.chars().take(columns.saturating_sub(1)).chain(['…']).collect(),
        false => text.to_owned(),
    }
}
