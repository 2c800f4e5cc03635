//! Subscription filters: exact tags, or an SQL92 condition on properties.
//!
//! The index stores a hash of each tag, so most non-matching messages are skipped without a read.
//! Hashes can collide, so a matching hash is always confirmed against the tag itself.

use std::borrow::Cow;

use waybill_ops::access::remoting::Reader;
use waybill_protocol::filter::Condition;
use waybill_protocol::internal::job_queue::is_queue_group;
use waybill_protocol::message::{java_hash, properties};

use crate::error::BrokerError;
use crate::rows::filters::FilterRow;
use crate::rows::group::GroupInfo;

/// Maximum number of tags in one expression.
const TAGS_MAX: usize = 1024;
/// The start of a condition's text.
const SQL_PREFIX: &str = "SQL92: ";

/// A parsed subscription expression.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Filter {
    /// Every message.
    All,
    /// Messages with one of these tags, each with its hash.
    Tags(Vec<(u32, String)>),
    /// Messages whose properties meet this condition.
    Sql(Condition),
    /// The same, among the properties that a reader may see in the named topic.
    LimitedSql(Box<(Condition, Reader, String)>),
}

impl Filter {
    /// Parses tags separated by `||`, or a condition. No expression, or `*`, matches everything.
    pub(crate) fn parse(kind: Option<&str>, expression: Option<&str>) -> Result<Self, BrokerError> {
        let expression = expression.unwrap_or("").trim();
        match kind.unwrap_or("TAG") {
            "" | "TAG" => {}
            "SQL92" if expression.is_empty() || expression == "*" => return Ok(Self::All),
            "SQL92" => {
                return Condition::parse(expression)
                    .map(Self::Sql)
                    .map_err(|e| BrokerError::IllegalFilter(e.to_string()));
            }
            other => {
                return Err(BrokerError::IllegalFilter(format!(
                    "unknown expression type {other:?}, expected TAG or SQL92"
                )));
            }
        }
        if expression.is_empty() || expression == "*" {
            return Ok(Self::All);
        }
        let tags: Vec<(u32, String)> = expression
            .split("||")
            .map(str::trim)
            .filter(|tag| !tag.is_empty())
            .map(|tag| (tag_hash(Some(tag)), tag.to_owned()))
            .collect();
        if tags.is_empty() {
            return Err(BrokerError::IllegalFilter(format!(
                "the expression {expression:?} names no tag"
            )));
        }
        if tags.len() > TAGS_MAX {
            return Err(BrokerError::IllegalFilter(format!(
                "{} tags in one expression, the limit is {TAGS_MAX}",
                tags.len()
            )));
        }
        if tags.iter().any(|(_, tag)| tag == "*") {
            return Ok(Self::All);
        }
        Ok(Self::Tags(tags))
    }

    /// Hides from the filter what results in `topic` hide from an encoded [`Reader`].
    pub(crate) fn for_reader(self, reader: Option<&str>, topic: &str) -> Self {
        match (self, reader) {
            (Self::Sql(condition), Some(reader)) => {
                Self::LimitedSql(Box::new((condition, Reader::decode(reader), topic.to_owned())))
            }
            (filter, _) => filter,
        }
    }

    /// Refuses the filter in the group of a job queue, all of whose jobs must run.
    pub(in crate::core) fn check_for(&self, group: &GroupInfo) -> Result<(), BrokerError> {
        if matches!(self, Self::All) || !is_queue_group(&group.config.attributes) {
            return Ok(());
        }
        Err(BrokerError::IllegalFilter(format!(
            "{} is a job queue, and a filter would skip its other jobs; remove the filter, and give \
             each kind of worker its own queue",
            group.config.group_name
        )))
    }

    /// Returns the canonical text of a filter with this `expression`: its tags sorted, each once.
    pub(crate) fn text(&self, expression: Option<&str>) -> Cow<'static, str> {
        match self {
            Self::All => "*".into(),
            Self::Tags(tags) => {
                let mut tags: Vec<&str> = tags.iter().map(|(_, tag)| tag.as_str()).collect();
                tags.sort_unstable();
                tags.dedup();
                tags.join("||").into()
            }
            Self::Sql(_) | Self::LimitedSql(_) => {
                format!("{SQL_PREFIX}{}", expression.unwrap_or_default().trim()).into()
            }
        }
    }

    /// Returns the stored form of a filter with this [`Filter::text`].
    pub(super) fn row(&self, text: &str) -> FilterRow {
        let condition = |reader: Option<String>| FilterRow {
            kind: Some("SQL92".to_owned()),
            expression: text.strip_prefix(SQL_PREFIX).map(str::to_owned),
            reader,
        };
        match self {
            Self::All => FilterRow::default(),
            Self::Tags(tags) => {
                let tags: Vec<&str> = tags.iter().map(|(_, tag)| tag.as_str()).collect();
                // A tag may begin or end with a bar.
                FilterRow { expression: Some(tags.join(" || ")), ..FilterRow::default() }
            }
            Self::Sql(_) => condition(None),
            Self::LimitedSql(limited) => condition(Some(limited.1.encode())),
        }
    }

    /// Reads that form. An invalid one matches everything, so that nothing is skipped for it.
    pub(super) fn of_row(row: &FilterRow, topic: &str) -> Self {
        let filter = Self::parse(row.kind.as_deref(), row.expression.as_deref());
        filter.unwrap_or(Self::All).for_reader(row.reader.as_deref(), topic)
    }

    /// Matches by tag hash alone. Returns `None` if the message must be read to decide.
    pub(crate) fn by_hash(&self, hash: u32) -> Option<bool> {
        match self {
            Self::All => Some(true),
            Self::Sql(_) | Self::LimitedSql(_) => None,
            Self::Tags(tags) => {
                if tags.iter().any(|(wanted, _)| *wanted == hash) {
                    None
                } else {
                    Some(false)
                }
            }
        }
    }

    /// Returns whether a message with these raw properties matches.
    pub(crate) fn matches(&self, raw_properties: &str) -> bool {
        match self {
            Self::All => true,
            Self::Sql(condition) => condition.matches(properties::iter(raw_properties)),
            Self::LimitedSql(limited) => {
                let (condition, reader, topic) = &**limited;
                condition.matches(properties::iter(&reader.view(topic, raw_properties)))
            }
            Self::Tags(tags) => properties::get(raw_properties, properties::TAGS)
                .is_some_and(|tag| tags.iter().any(|(_, wanted)| wanted == tag)),
        }
    }
}

/// Returns the hash that the index stores for a tag; 0 means no tag.
pub(crate) fn tag_hash(tag: Option<&str>) -> u32 {
    match tag {
        None | Some("") => 0,
        Some(tag) => java_hash(tag).cast_unsigned().max(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_hashes_do_not_make_equal_tags() {
        let filter = Filter::parse(Some("TAG"), Some("AaAa || C")).expect("parses");
        assert_eq!(
            tag_hash(Some("AaAa")),
            tag_hash(Some("BBBB")),
            "the pair must collide for this test to say anything"
        );
        assert_eq!(filter.by_hash(tag_hash(Some("BBBB"))), None);
        assert!(filter.matches("TAGS\u{1}AaAa\u{2}"));
        assert!(!filter.matches("TAGS\u{1}BBBB\u{2}"));
        assert!(!filter.matches(""));
        assert_eq!(filter.by_hash(tag_hash(Some("D"))), Some(false));
        assert_eq!(filter.by_hash(tag_hash(None)), Some(false));
    }

    #[test]
    fn filters_that_take_the_same_have_the_same_text() {
        let of = |kind: &str, expression: &str| {
            Filter::parse(Some(kind), Some(expression)).expect("parses").text(Some(expression))
        };
        assert_eq!(of("TAG", " B || A||B"), of("TAG", "A||B"));
        assert_eq!(of("TAG", ""), of("SQL92", "*"));
        assert_ne!(of("TAG", "A"), of("TAG", "B"));
        assert_ne!(of("TAG", "a"), of("SQL92", "a = 1"));
    }

    #[test]
    fn the_match_all_filter_has_three_spellings() {
        for expression in [None, Some(""), Some("*"), Some(" * "), Some("a||*")] {
            assert_eq!(Filter::parse(None, expression).expect("parses"), Filter::All);
        }
        assert!(matches!(
            Filter::parse(Some("TAG"), Some("||")),
            Err(BrokerError::IllegalFilter(_))
        ));
        assert!(matches!(
            Filter::parse(Some("XPATH"), Some("a")),
            Err(BrokerError::IllegalFilter(_))
        ));
    }
}
