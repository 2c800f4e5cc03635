//! A group's members with their slots and jobs, for `waybill group describe`.

use waybill_protocol::remoting::codes::response;
use waybill_protocol::remoting::inspect::{GroupDetail, GroupQuery};

use crate::broker::{Broker, body};
use crate::commands::lease::table::printable;
use crate::failure::Failure;
use crate::monitor::{Members, request};
use crate::output;

/// Formats the members as a table, with advice if the group needs a number of slots.
pub(super) fn text(group: &str, members: &Members) -> String {
    let advice = members.hoarding(group).or_else(|| members.slots_advice.clone());
    let advice = advice.map(|advice| format!("\n{}\n", printable(&advice)));
    if members.by_id.is_empty() {
        return advice.unwrap_or_default();
    }
    let rows = members.by_id.iter().map(|(id, member)| {
        [printable(id), member.slots_text(), member.jobs.to_string(), member.oldest_text()]
    });
    let table = output::table(["MEMBER", "SLOTS", "JOBS", "OLDEST JOB"], rows);
    let jobs = Members::job_rows([members].into_iter());
    let unlisted =
        members.by_id.values().map(|it| it.jobs).sum::<u64>().saturating_sub(jobs.len() as u64);
    let mut listed = String::new();
    if !jobs.is_empty() {
        listed = format!("\n{}", output::table(Members::JOB_HEADINGS, jobs));
        if unlisted > 0 {
            listed += &format!("and {unlisted} younger: waybill lease list shows them\n");
        }
    }
    format!("\n{table}{listed}{}", advice.unwrap_or_default())
}

impl Broker {
    /// Returns a group's members and jobs, unless the broker does not list them for this user.
    pub(super) async fn detail(&self, group: &str) -> Result<Option<GroupDetail>, Failure> {
        let answer = self.call(request(&GroupQuery { group: group.to_owned() })).await?;
        (answer.code == response::SUCCESS).then(|| body(&answer)).transpose()
    }
}
