//! The form with a group's settings.

use maud::{Markup, html};
use waybill_protocol::group_settings::ALL;
use waybill_protocol::remoting::inspect::GroupDetail;

use crate::commands::group::retry;
use crate::commands::group::settings::{DEFAULT, absent, typed};
use crate::console::visit::Visit;
use crate::console::widgets::{card, hidden};

/// One setting, named after its option of `waybill group create`.
pub(in crate::console) struct Field {
    pub(in crate::console) option: &'static str,
    pub(in crate::console) label: &'static str,
    meaning: &'static str,
    /// The current value as it is typed, or `None` for the default.
    pub(in crate::console) value: Option<String>,
    /// The meaning of an empty field.
    pub(in crate::console) absent: &'static str,
    /// The option's value for an empty field.
    pub(in crate::console) default: &'static str,
}

/// Lists the settings that RocketMQ has, unless an older broker omits them, and then Waybill's.
pub(in crate::console) fn fields(detail: &GroupDetail) -> Vec<Field> {
    let mut fields = Vec::new();
    if let Some(config) = &detail.config {
        let field = |option, label, meaning, value: String, default: &'static str| Field {
            option,
            label,
            meaning,
            value: Some(value).filter(|value| value != default),
            absent: default,
            default,
        };
        let (retries, minutes) = (config.retry_max_times, config.consume_timeout_minute);
        let delays = retry::typed(config).unwrap_or_else(|| DEFAULT.to_owned());
        let order = config.consume_message_orderly.to_string();
        fields.extend([
            field("retry-max-times", "retries", RETRIES, retries.to_string(), "16"),
            field("retry-delays", "retry delays", DELAYS, delays, DEFAULT),
            field(
                "consume-timeout-minutes",
                "minutes without renewal",
                TIMEOUT,
                minutes.to_string(),
                "15",
            ),
            field("orderly", "ordered", ORDER, order, "false"),
        ]);
    }
    let attributes = detail.settings();
    fields.extend(ALL.iter().map(|setting| Field {
        option: setting.option,
        label: setting.label,
        meaning: setting.meaning,
        value: typed(setting, &attributes),
        absent: absent(setting),
        default: DEFAULT,
    }));
    fields
}

const RETRIES: &str = "Retries before a message is dead-lettered";
const DELAYS: &str = "The wait before each retry, such as 10s,1m,5m; the last one repeats";
const TIMEOUT: &str = "How long a lease lasts if renewal is off; it has no effect otherwise";
const ORDER: &str = "Whether the messages of a message group are delivered in order: true or false";

pub(super) fn form(visit: &Visit, group: &str, detail: &GroupDetail) -> Markup {
    let may_change = visit.viewer.manages(detail);
    let form = html! {
        form #settings .fields.grid action="/confirm" {
            (hidden("action", "settings")) (hidden("group", group))
            @for field in fields(detail) {
                @let (initial, rest) = field.label.split_at(1);
                @let short = field.absent.split(['(', ';']).next().map(str::trim_end);
                div {
                    label {
                        (initial.to_uppercase()) (rest)
                        input name=(field.option) value=[field.value] placeholder=[short]
                            spellcheck="false" readonly[!may_change];
                    }
                    small { (field.meaning) }
                }
            }
            @if may_change { div.buttons { button { "Preview settings" } } }
        }
    };
    card("Settings", html! { "An empty field stands for the default" }, form)
}
