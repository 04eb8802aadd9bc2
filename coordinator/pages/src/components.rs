//! Reusable HTML components: headings, cards, tables, links and badges.

use crate::{
    form::Form,
    html::{Html, Render, html},
    units,
};
use matrixai_proto::v1;

/// Renders a page's title and lead paragraph.
pub(crate) fn heading(title: &str, lead: &dyn Render) -> Html {
    html("<h1>{}</h1><p class=\"lead\">{}</p>", &[&title, lead])
}

/// Concatenates blocks of markup vertically.
pub(crate) fn stack<const N: usize>(pieces: [Html; N]) -> Html {
    pieces.into_iter().collect()
}

/// Places two cards side by side on a wide screen.
pub(crate) fn two_columns(left: &Html, right: &Html) -> Html {
    html("<div class=\"halves\">{}{}</div>", &[left, right])
}

/// Renders a row of statistic cards, each with a title, a value and a caption.
pub(crate) fn stat_cards(all: &[(&str, &dyn Render, &dyn Render)]) -> Html {
    let one = |(title, value, caption): &(&str, &dyn Render, &dyn Render)| {
        html(
            "<div class=\"card\"><dt>{}</dt><dd class=\"figure\">{}</dd><dd class=\"quiet \
             small\">{}</dd></div>",
            &[title, *value, *caption],
        )
    };
    html("<dl class=\"grid\">{}</dl>", &[&all.iter().map(one).collect::<Html>()])
}

/// Renders a card with a title. Its `id` is a link target, and lets live updates match the card.
pub(crate) fn card(id: &str, title: &str, content: &Html) -> Html {
    html("<section class=\"card\" id=\"{}\"><h2>{}</h2>{}</section>", &[&id, &title, content])
}

/// Renders a collapsed section that the user can expand.
pub(crate) fn collapsible(id: &str, title: &str, content: &Html) -> Html {
    html("<details id=\"{}\"><summary>{}</summary>{}</details>", &[&id, &title, content])
}

pub(crate) fn paragraph(text: &dyn Render) -> Html {
    html("<p>{}</p>", &[text])
}

/// Renders a paragraph of secondary text.
pub(crate) fn note(text: &dyn Render) -> Html {
    html("<p class=\"quiet small\">{}</p>", &[text])
}

/// A table column's title, and whether the column is numeric.
type Column<'a> = (&'a str, bool);

/// Renders a table whose rows become cards on a narrow screen, or `empty_text` if there are no
/// rows. `name` labels it for screen readers.
pub(crate) fn table(name: &str, columns: &[Column<'_>], rows: &Html, empty_text: &str) -> Html {
    if rows.is_empty() {
        return html("<p class=\"empty\">{}</p>", &[&empty_text]);
    }
    let head = |(title, number): &Column<'_>| {
        html("<th scope=\"col\"{}>{}</th>", &[&number.then(|| html(" class=\"num\"", &[])), title])
    };
    let titles: Vec<&str> = columns.iter().map(|(title, _)| *title).collect();
    html(
        "<div class=\"scroll\" tabindex=\"0\" role=\"group\" aria-label=\"{}\"><table><caption \
         class=\"unseen\">{}</caption><thead><tr>{}</tr></thead><tbody>{}</tbody></table></div>",
        &[&name, &name, &columns.iter().map(head).collect::<Html>(), &rows.labelled(&titles)],
    )
}

/// Renders a definition list of names and values.
pub(crate) fn definition_list(rows: &[(&str, &dyn Render)]) -> Html {
    let rows: Html =
        rows.iter().map(|(name, value)| html("<dt>{}</dt><dd>{}</dd>", &[name, *value])).collect();
    html("<dl class=\"facts\">{}</dl>", &[&rows])
}

/// Renders one navigation link.
pub(crate) fn tab(address: &str, name: &str, current: bool) -> Html {
    html(
        "<li><a href=\"{}\"{}>{}</a></li>",
        &[&address, &current.then(|| html(" aria-current=\"page\"", &[])), &name],
    )
}

pub(crate) fn tabs(name: &str, tabs: &Html) -> Html {
    html("<nav class=\"tabs\" aria-label=\"{}\"><ul>{}</ul></nav>", &[&name, tabs])
}

/// Renders links to the previous and next page of a list. `total` is the number of rows, if known.
pub(crate) fn pager(
    query: &Form,
    (shown, per_page): (usize, u32),
    total: Option<u32>,
    more: bool,
) -> Html {
    let page = query.page();
    let before = u64::from(page - 1) * u64::from(per_page);
    let link = |page: u32, name: &str| {
        html(" · <a href=\"{}\">{}</a>", &[&query.with("page", &page.to_string()), &name])
    };
    let more = more || total.is_some_and(|total| before + (shown as u64) < total.into());
    match shown {
        0 if page > 1 => note(&html(
            "This page is past the end of the list{}",
            &[&link(1, "Go to the first page")],
        )),
        _ if page == 1 && !more => Html::default(),
        _ => note(&html(
            "{} to {}{}{}{}",
            &[
                &(before + 1),
                &(before + shown as u64),
                &total.map(|total| format!(" of {total}")),
                &(page > 1).then(|| link(page - 1, "Previous")),
                &more.then(|| link(page.saturating_add(1), "Next")),
            ],
        )),
    }
}

/// Renders an abbreviated hash that shows its full value on hover.
pub(crate) fn short_id(bytes: &[u8]) -> Html {
    if bytes.is_empty() {
        return html("–", &[]);
    }
    html(
        "<span class=\"id\" title=\"{}\">{}…</span>",
        &[&hex::encode(bytes), &units::short_hex(bytes)],
    )
}

/// Renders a full id or hash, or a dash if it is empty.
pub(crate) fn full_id(bytes: &[u8]) -> Html {
    if bytes.is_empty() {
        html("–", &[])
    } else {
        html("<span class=\"id\">{}</span>", &[&hex::encode(bytes)])
    }
}

/// Renders an abbreviated id as a link to its page under `section`, or a dash if it is empty.
fn link(section: &str, id: &[u8]) -> Html {
    if id.is_empty() {
        return html("–", &[]);
    }
    html(
        "<a class=\"id\" href=\"/{}/{}\">{}</a>",
        &[&section, &hex::encode(id), &units::short_hex(id)],
    )
}

pub(crate) fn machine_link(id: &[u8]) -> Html {
    link("machines", id)
}

pub(crate) fn account_link(id: &[u8]) -> Html {
    link("accounts", id)
}

pub(crate) fn job_link(id: &[u8]) -> Html {
    link("jobs", id)
}

/// Renders a cluster message that was written for a terminal. Text in backticks becomes code. Full
/// ids are abbreviated, and linked when the preceding word names their kind.
pub(crate) fn prose(text: &str) -> Html {
    let plain = |text: &str| {
        let mut before = String::new();
        let word = |word: &str| {
            let kind = std::mem::replace(&mut before, word.trim().to_lowercase());
            let digits =
                word.find(|letter: char| !letter.is_ascii_hexdigit()).unwrap_or(word.len());
            let Some(id) = hex::decode(&word[..digits]).ok().filter(|id| id.len() == 20) else {
                return html("{}", &[&word]);
            };
            let id = match kind.as_str() {
                "machine" => machine_link(&id),
                "account" => account_link(&id),
                "job" | "array" | "training" => job_link(&id),
                _ => short_id(&id),
            };
            html("{}{}", &[&id, &&word[digits..]])
        };
        text.split_inclusive(' ').map(word).collect()
    };
    let piece = |(at, piece): (usize, &str)| {
        if at % 2 == 1 { html("<code>{}</code>", &[&piece]) } else { plain(piece) }
    };
    text.split('`').enumerate().map(piece).collect()
}

/// Returns a job's display name.
pub(crate) fn job_name(job: &v1::Job) -> &str {
    if job.name.trim().is_empty() { "unnamed job" } else { &job.name }
}

/// Renders a state as a badge, coloured by its meaning. Protocol terms are replaced by more
/// familiar labels.
pub(crate) fn badge(state: &str) -> Html {
    let meaning = match state {
        "idle" | "open" | "settled" | "completed" | "accepted" | "equal" | "leader" | "active"
        | "succeeded" | "written" => "good",
        "drilling" | "working" | "rented" | "training" | "running" | "seeding" | "challenging"
        | "verifying" | "checking" | "leased" | "committed" | "revealed" | "revealing"
        | "replayed" | "follower" | "tickets" | "drawing" | "writing" | "attesting"
        | "connecting" => "busy",
        "waiting" | "held" | "candidate" | "lost" | "left" | "unopened" | "void" | "lapsed"
        | "expired" | "resting" | "draining" | "undrawn" | "unanswered" | "unattested"
        | "disputed" | "unchecked" => "warn",
        "rejected" | "failed" | "silent" | "suspended" | "revoked" | "guilty" | "unequal"
        | "forfeited" | "wrong" | "convicted" => "bad",
        _ => "plain",
    };
    let label = match state {
        "settled" => "completed",
        "seeding" => "starting",
        "drilling" => "benchmarking",
        "resting" => "paused",
        "silent" => "unresponsive",
        other => other,
    };
    html("<span class=\"badge {}\">{}</span>", &[&meaning, &label])
}

/// Renders a timestamp, which the page's script converts to the reader's time zone.
pub(crate) fn timestamp(ms: u64) -> Html {
    if ms == 0 {
        return html("–", &[]);
    }
    let shown = units::moment(ms);
    html("<time datetime=\"{}Z\">{} UTC</time>", &[&shown.replace(' ', "T"), &shown])
}

/// Renders a progress bar.
pub(crate) fn progress(name: &str, done: u64, all: u64) -> Html {
    let all = all.max(1);
    html(
        "<progress aria-label=\"{}\" max=\"{}\" value=\"{}\">{}</progress>",
        &[&name, &all, &done, &units::percent(done, all)],
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_in_messages_are_linked_and_the_rest_is_escaped() {
        let id = "ab".repeat(20);
        let text = prose(&format!("Machine {id}, <é> `x <y>` {id}0.")).into_string();
        let wanted = format!(
            "Machine <a class=\"id\" href=\"/machines/{id}\">ababababab</a>, &lt;é&gt; <code>x \
             &lt;y&gt;</code> {id}0."
        );
        assert_eq!(text, wanted);
    }
}
