//! The audit line of an administrative action. Brokers, sidecars and the console all write it here.

/// The filter of a program that otherwise logs only warnings: the actions of named users.
pub const NAMED_USERS_FILTER: &str = "audit=info,audit::anonymous=off";
/// Bytes of a field that a caller can fill.
const FIELD_BYTES_MAX: usize = 2_048;

/// Who does what, and from where.
#[derive(Debug, Default)]
pub struct Record {
    /// The access key, if access control is on.
    pub user: Option<String>,
    /// The caller's address.
    pub from: String,
    /// `remoting`, `http` or `console`.
    pub via: &'static str,
    /// The name of the request, the call or the command.
    pub action: String,
    /// The group that the action names.
    pub group: Option<String>,
    /// The topic that the action names.
    pub topic: Option<String>,
    /// The arguments, without keys and without the bodies of messages.
    pub detail: String,
}

/// The end of an action.
#[derive(Clone, Copy, Debug)]
pub enum Outcome<'a> {
    /// It succeeded.
    Ok,
    /// It found nothing to change.
    Unchanged,
    /// It was not permitted, for this reason.
    Refused(&'a str),
    /// It failed with this error, perhaps after a part.
    Failed(&'a str),
}

/// An action in progress. A dropped one is logged too, so a caller cannot hide by hanging up.
#[must_use]
pub struct Entry(Option<Box<Record>>);

impl Entry {
    /// Begins an action.
    pub fn begin(record: Record) -> Self {
        Self(Some(Box::new(record)))
    }

    /// Writes the line.
    pub fn end(self, outcome: Outcome<'_>) {
        self.end_as(false, outcome);
    }

    /// A step belongs to an action that has its line. Only its sender says so, and could hide an
    /// action that way, so it is logged under a target of its own.
    pub(super) fn end_as(mut self, is_step: bool, outcome: Outcome<'_>) {
        match outcome {
            Outcome::Ok => self.write(is_step, "ok", None),
            Outcome::Unchanged => self.write(is_step, "unchanged", None),
            Outcome::Refused(reason) => self.write(is_step, "refused", Some(reason)),
            Outcome::Failed(error) => self.write(is_step, "failed", Some(error)),
        }
    }

    /// Writes no line, because the call has turned out to be no action.
    pub fn discard(mut self) {
        self.0 = None;
    }

    fn write(&mut self, is_step: bool, outcome: &str, error: Option<&str>) {
        let Some(record) = self.0.take() else { return };
        let Record { user, from, via, action, group, topic, detail } = *record;
        let [user, group, topic] = [&user, &group, &topic].map(|it| it.as_deref().map(cut));
        let (detail, error) = (cut(&detail), error.map(cut));
        // A target must be a constant.
        macro_rules! log_to {
            ($target:literal, $message:literal) => {
                tracing::info!(
                    target: $target,
                    user = user, from, via, action, group, topic, outcome, error, detail,
                    $message
                )
            };
        }
        match (user, is_step) {
            (Some(_), false) => log_to!("audit", "administrative action"),
            (None, false) => log_to!("audit::anonymous", "administrative action"),
            (Some(_), true) => log_to!("audit::step", "step of an action"),
            (None, true) => log_to!("audit::anonymous::step", "step of an action"),
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.write(false, "unknown", None);
    }
}

/// Returns as much of a request's body as a line shows.
#[must_use]
pub fn excerpt(body: &[u8]) -> String {
    String::from_utf8_lossy(body.get(..FIELD_BYTES_MAX).unwrap_or(body)).into_owned()
}

fn cut(text: &str) -> &str {
    (0..=FIELD_BYTES_MAX.min(text.len())).rev().find_map(|end| text.get(..end)).unwrap_or_default()
}
