//! The filters of the job list, and the links between its pages.

use crate::{
    components::{self, note, stack},
    form::{Form, percent_encode},
    html::{Html, html},
    problem::{PageError, Result},
    widgets::{self, current_value, input, select},
};
use matrixai_proto::v1;
use matrixai_protocol::jobs::STATES;

const PER_PAGE: u32 = 25;
const STANDINGS: [(&str, &str); 4] = [
    ("", "any"),
    ("open", "waiting or running"),
    ("done", "completed"),
    ("failed", "failed or stopped"),
];

/// Converts a query string to the request for one page. `owner` applies unless it names an account.
///
/// # Errors
/// Fails if the account, a state, a date or the cursor is malformed.
pub(super) fn request(query: &Form, owner: Vec<u8>) -> Result<v1::ListJobsRequest> {
    let cursor = hex::decode(query.text("cursor")).map_err(|_| {
        PageError::bad_request("The cursor in this address is damaged. Open the first page again.")
    })?;
    let standing = one_of(query, "standing", &STANDINGS.map(|(name, _)| name)[1..])?;
    let state = one_of(query, "state", &STATES)?;
    Ok(v1::ListJobsRequest {
        owner: if query.text("account").is_empty() { owner } else { query.id("account")? },
        limit: PER_PAGE,
        skip: if cursor.is_empty() { (query.page() - 1).saturating_mul(PER_PAGE) } else { 0 },
        standing,
        name: query.text("name").to_owned(),
        cursor,
        exact_name: query.text("exact_name").to_owned(),
        state,
        since_ms: query.date_ms("since")?.unwrap_or(0),
        // The protocol reads a time of 0 as no bound.
        until_ms: query.date_ms("until")?.map_or(0, |until_ms| until_ms.max(1)),
        member: query.raw("member").to_owned(),
        project: query.raw("project").to_owned(),
    })
}

/// Returns a parameter that must be empty or one of `allowed`.
fn one_of(query: &Form, name: &str, allowed: &[&str]) -> Result<String> {
    match query.text(name) {
        value if value.is_empty() || allowed.contains(&value) => Ok(value.to_owned()),
        _ => Err(PageError::bad_request(format!(
            "The parameter `{name}` must be one of these: {}.",
            allowed.join(", ")
        ))),
    }
}

/// Renders the name of a member or of a project as a link to its jobs. `filter` says which of them it is.
pub(super) fn link(account: &[u8], (filter, name): (&str, &str)) -> Html {
    html(
        "<span class=\"untrusted\"><a href=\"/jobs?account={}&amp;{}={}\">{}</a></span>",
        &[&hex::encode(account), &filter, &percent_encode(name), &name],
    )
}

/// Renders the member and the project of a job as links. Each is `None` if the job has none.
pub(super) fn attribution(job: &v1::Job) -> [Option<Html>; 2] {
    [("member", job.member.as_str()), ("project", &job.project)]
        .map(|filter| (!filter.1.is_empty()).then(|| link(&job.owner, filter)))
}

/// Returns whether a request selects its jobs by more than their owner.
pub(super) fn is_filtered(request: &v1::ListJobsRequest) -> bool {
    let texts = [
        &request.standing,
        &request.state,
        &request.name,
        &request.exact_name,
        &request.member,
        &request.project,
    ];
    texts.iter().any(|text| !text.is_empty()) || request.since_ms > 0 || request.until_ms > 0
}

/// Renders the form with the filters. Only a visitor with an account can choose their own jobs.
pub(super) fn form(query: &Form, has_account: bool) -> Html {
    let field = |name| current_value(query, name);
    let owner =
        has_account.then(|| select("Owner", field("whose"), &[("", "me"), ("all", "anyone")]));
    let states: Vec<_> = [("", "any")].into_iter().chain(STATES.map(|of| (of, of))).collect();
    let text = "size=\"16\" placeholder=\"any\"";
    let fields = stack([
        owner.unwrap_or_default(),
        input("Account id", field("account"), text),
        select("State", field("standing"), &STANDINGS),
        select("Exact state", field("state"), &states),
        input("Name", field("exact_name"), text),
        input("Part of the name", field("name"), text),
        input("Member", ("member", query.raw("member")), text),
        input("Project", ("project", query.raw("project")), text),
        input("Submitted from (UTC)", field("since"), "type=\"date\""),
        input("Submitted before (UTC)", field("until"), "type=\"date\""),
    ]);
    widgets::filters("/jobs", &fields, "Show")
}

/// Renders the links to other pages. An older coordinator returns no cursor, so its pages are numbered.
pub(super) fn pager(query: &Form, reply: &v1::ListJobsReply) -> Html {
    let has_cursor = !query.text("cursor").is_empty();
    if !has_cursor && reply.next_cursor.is_empty() {
        return components::pager(query, (reply.jobs.len(), PER_PAGE), None, reply.more);
    }
    let link = |cursor: &[u8], name: &str| {
        html("<a href=\"{}\">{}</a>", &[&query.with("cursor", &hex::encode(cursor)), &name])
    };
    let newest = (has_cursor || query.page() > 1).then(|| link(&[], "Newest jobs"));
    let older = (!reply.next_cursor.is_empty()).then(|| link(&reply.next_cursor, "Older jobs"));
    let separator = (newest.is_some() && older.is_some()).then_some(" · ");
    note(&html("{}{}{}", &[&newest, &separator, &older]))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_takes_precedence_over_a_page_number() {
        let position = |text| {
            let request = request(&Form::parse(text), Vec::new()).unwrap();
            (request.skip, request.cursor)
        };
        assert_eq!(position("page=3"), (50, Vec::new()));
        assert_eq!(position("page=3&cursor=0a0b"), (0, vec![10, 11]));
    }

    #[test]
    fn dates_are_days_in_utc_and_malformed_filters_are_refused() {
        let parsed = |text| request(&Form::parse(text), Vec::new());
        let leap_day = parsed("since=2024-02-29&until=2024-03-01").unwrap();
        assert_eq!((leap_day.since_ms, leap_day.until_ms), (1_709_164_800_000, 1_709_251_200_000));
        for text in ["state=nonsense", "standing=any"] {
            assert!(parsed(text).unwrap_err().message.contains("failed"), "{text}");
        }
        for text in ["since=2023-02-29", "until=0000-00-00", "since=soon", "cursor=x", "account=1"]
        {
            assert!(parsed(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_link_to_older_jobs_keeps_the_filters() {
        let links = |text, next_cursor: &[u8]| {
            let (jobs, next_cursor) = (vec![v1::Job::default()], next_cursor.to_vec());
            let reply = v1::ListJobsReply { jobs, more: true, next_cursor, is_incomplete: false };
            format!("{:?}", pager(&Form::parse(text), &reply))
        };
        let second = links("state=failed&page=2", &[10]);
        assert!(second.contains("?state=failed&amp;cursor=0a") && second.contains("Newest jobs"));
        assert!(links("state=failed", &[]).contains("?state=failed&amp;page=2"));
    }
}
