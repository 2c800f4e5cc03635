//! The options and the description of a group's settings, both made from their table.

use clap::{Arg, ArgMatches};
use serde::Serialize;
use waybill_protocol::group_settings::{
    ALL, Absent, Attributes, Edits, Kind, LIST_SEPARATOR, RENEW_MAX_TIME, Setting,
};
use waybill_protocol::remoting::{GroupOverrides, Slots};

use crate::{output, quantity};

/// The value that removes a setting.
pub(crate) const DEFAULT: &str = "default";
/// The usual option for [`RENEW_MAX_TIME`], whose row keeps the released name.
const JOB_TIMEOUT: &str = "job-timeout";

/// The settings that a command line names.
#[derive(Debug, Default)]
pub(super) struct SettingArgs(pub(super) Edits);

impl clap::Args for SettingArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        command.args(ALL.iter().flat_map(|setting| match setting.key == RENEW_MAX_TIME.key {
            true => vec![
                option(setting).id(JOB_TIMEOUT).long(JOB_TIMEOUT).conflicts_with(setting.key),
                option(setting).help("Another name of --job-timeout"),
            ],
            false => vec![option(setting)],
        }))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for SettingArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut args = Self::default();
        args.update_from_arg_matches(matches).map(|()| args)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        let given =
            |it: &Setting| Some((it.key, matches.get_one::<Option<String>>(it.key)?.clone()));
        self.0.0.extend(ALL.iter().filter_map(given));
        let job_timeout = matches.get_one::<Option<String>>(JOB_TIMEOUT);
        self.0.0.extend(job_timeout.map(|value| (RENEW_MAX_TIME.key, value.clone())));
        Ok(())
    }
}

fn option(setting: &'static Setting) -> Arg {
    let name = match setting.kind {
        Kind::Switch => "ON|OFF|DEFAULT",
        Kind::Number(..) if setting.is_rate() => "N|N/m|N/h|default",
        Kind::Number(..) => "N|default",
        Kind::Millis(..) => "DURATION|default",
        Kind::Slots => "N|auto|unlimited",
        Kind::Text(form) | Kind::List(_, form) => form.name,
    };
    let absent = match setting.absent {
        Absent::Means(means) => format!("default is {means}"),
        Absent::Kept { at_first, .. } => format!("{at_first} for a new group"),
    };
    // The value's name and `absent` already say that the option takes `default`.
    let values = expected(setting);
    let values = values.trim_end_matches(DEFAULT).trim_end_matches(", or ");
    let values = values.trim_start_matches("a value from ");
    let help = match setting.kind {
        Kind::Switch => format!("{}; {absent}", setting.meaning),
        _ => format!("{}. Takes {values}; {absent}", setting.meaning),
    };
    Arg::new(setting.key)
        .long(setting.option)
        .value_name(name)
        .help(help)
        .allow_negative_numbers(true)
        .value_parser(move |text: &str| parse(setting, text))
}

/// Describes the values of the option.
fn expected(setting: &Setting) -> String {
    let values = match setting.kind {
        Kind::Switch => return format!("on, off or {DEFAULT}"),
        Kind::Millis(least, most) => {
            format!("a value from {} to {}", quantity::exact(least), quantity::exact(most))
        }
        Kind::Number(..) => format!("a value from {}", setting.allowed()),
        Kind::Slots => format!("a number from {}", setting.allowed()),
        Kind::Text(form) => form.expected.to_owned(),
        Kind::List(most, form) => format!("1 to {most} {}, separated by commas", form.expected),
    };
    match setting.absent {
        Absent::Means(_) => format!("{values}, or {DEFAULT}"),
        Absent::Kept { .. } => values,
    }
}

/// Converts the value of an option to that of its attribute; `None` removes the attribute.
fn parse(setting: &Setting, text: &str) -> Result<Option<String>, String> {
    let value = match (setting.kind, text) {
        (_, DEFAULT) if matches!(setting.absent, Absent::Means(_)) => return Ok(None),
        (Kind::Switch, "on" | "off") => Some((text == "on").to_string()),
        (Kind::Switch, _) => None,
        (Kind::Number(..), _) if !setting.is_rate() => {
            text.parse().ok().map(|number: i64| number.to_string())
        }
        (Kind::Millis(..), _) => Some(quantity::duration(text)?.as_millis().to_string()),
        (Kind::Slots, _) => text.parse().ok().map(|slots: Slots| slots.to_string()),
        // Older brokers and sidecars read only the plain number.
        (Kind::Number(..), _) => match text.strip_suffix("/s").unwrap_or(text).parse::<i64>() {
            Ok(per_s) => Some(per_s.to_string()),
            Err(_) => Some(text.to_owned()),
        },
        (Kind::Text(_), _) => Some(text.to_owned()),
        (Kind::List(..), _) => {
            Some(text.split(',').map(str::trim).collect::<Vec<_>>().join(LIST_SEPARATOR))
        }
    };
    let value = value.filter(|value| setting.accepts(value));
    value.map(Some).ok_or_else(|| format!("expected {}", expected(setting)))
}

/// Returns a group's value as the option takes it.
pub(crate) fn typed(setting: &Setting, attributes: &Attributes) -> Option<String> {
    match setting.kind {
        Kind::Switch => setting.switch(attributes).map(|on| if on { "on" } else { "off" }.into()),
        Kind::Millis(..) => setting.number(attributes).map(quantity::exact),
        Kind::List(..) => setting.text(attributes).map(|list| list.replace(LIST_SEPARATOR, ",")),
        _other => setting.text(attributes).map(str::to_owned),
    }
}

/// Describes what holds without a value.
pub(crate) fn absent(setting: &Setting) -> &'static str {
    let (Absent::Means(means) | Absent::Kept { means, .. }) = setting.absent;
    means
}

/// Formats the settings that a group has, for appending to a summary.
pub(super) fn summary(attributes: &Attributes) -> String {
    let phrase = |setting: &Setting| match setting.kind {
        Kind::Slots => Some(output::counted(setting.number(attributes)?, "slot", "slots")),
        _other => Some(format!("{} {}", setting.option, typed(setting, attributes)?)),
    };
    ALL.iter().filter_map(phrase).flat_map(|phrase| [", ".to_owned(), phrase]).collect()
}

/// Formats every setting on its own line, with its option and meaning below.
pub(super) fn details(attributes: &Attributes) -> String {
    let line = |setting: &Setting| {
        let value = typed(setting, attributes);
        let value = value.as_deref().unwrap_or(absent(setting));
        // Scripts look for the released words.
        let (label, option) = match setting.key == RENEW_MAX_TIME.key {
            true => ("renewed at most for", "renew-max-time, --job-timeout"),
            false => (setting.label, setting.option),
        };
        format!("{label}: {value}\n    --{option}  {}\n", setting.meaning)
    };
    ALL.iter().map(line).collect()
}

/// The overrides of the sidecars' lease settings, as printed. Absent fields override nothing.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Overrides {
    #[serde(skip_serializing_if = "Option::is_none")]
    renew: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    invisible_time_millis: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    renew_max_time_millis: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    batch_max_num: Option<usize>,
}

impl From<GroupOverrides> for Overrides {
    fn from(overrides: GroupOverrides) -> Self {
        Self {
            renew: overrides.renew,
            invisible_time_millis: overrides.invisible_ms,
            renew_max_time_millis: overrides.renew_max_ms,
            batch_max_num: overrides.batch_max,
        }
    }
}

#[cfg(test)]
mod tests {
    use waybill_protocol::group_settings::{
        BATCH_MAX, Form, INVISIBLE_TIME, RENEW, RENEW_MAX_TIME, SLOTS,
    };

    use super::*;

    #[test]
    fn an_option_becomes_an_attribute_that_is_shown_as_it_was_typed() {
        let form = Form { name: "LETTER", expected: "letters", accepts: |item| item.len() == 1 };
        for (setting, text, value) in [
            (RENEW, "on", "true"),
            (INVISIBLE_TIME, "30s", "30000"),
            (INVISIBLE_TIME, "1h30m5ms", "5400005"),
            (RENEW_MAX_TIME, "12h", "43200000"),
            (BATCH_MAX, "10000", "10000"),
            (SLOTS, "auto", "auto"),
            (Setting { kind: Kind::List(2, form), ..RENEW }, "a,b", "a;b"),
        ] {
            assert_eq!(parse(&setting, text), Ok(Some(value.to_owned())));
            let attributes = [(setting.key.to_owned(), value.to_owned())].into();
            assert_eq!(typed(&setting, &attributes).as_deref(), Some(text));
        }
    }

    #[test]
    fn default_removes_a_setting_and_other_values_are_rejected() {
        assert!(parse(&RENEW_MAX_TIME, "8761h").is_err() && parse(&SLOTS, DEFAULT).is_err());
        for setting in [RENEW, INVISIBLE_TIME, BATCH_MAX] {
            assert_eq!(parse(&setting, DEFAULT), Ok(None));
            for wrong in ["", "true", "-1", "0", "0s", "25h", "10001"] {
                assert!(parse(&setting, wrong).is_err(), "{wrong}");
            }
        }
    }
}
