//! What pages are made of.

use crate::{
    form::Form,
    html::{Html, Part, html},
    units,
};
use matrixai_proto::v1;

/// The head of a page.
pub(crate) fn heading(title: &str, lead: &dyn Part) -> Html {
    html("<h1>{}</h1><p class=\"lead\">{}</p>", &[&title, lead])
}

/// Pieces one below the other.
pub(crate) fn stack<const N: usize>(pieces: [Html; N]) -> Html {
    pieces.into_iter().collect()
}

/// Two cards side by side where there is room.
pub(crate) fn halves(left: &Html, right: &Html) -> Html {
    html("<div class=\"halves\">{}{}</div>", &[left, right])
}

/// A row of cards with one figure each: what it is, the figure, and what else is to know.
pub(crate) fn figures(all: &[(&str, &dyn Part, &dyn Part)]) -> Html {
    let one = |(title, figure, under): &(&str, &dyn Part, &dyn Part)| {
        html(
            "<div class=\"card\"><dt>{}</dt><dd class=\"figure\">{}</dd><dd class=\"quiet small\">{}</dd></div>",
            &[title, *figure, *under],
        )
    };
    html("<dl class=\"grid\">{}</dl>", &[&all.iter().map(one).collect::<Html>()])
}

/// A card with a title. By its `id` links lead to it, and a page that is brought up to date knows it again.
pub(crate) fn card(id: &str, title: &str, content: &Html) -> Html {
    html("<section class=\"card\" id=\"{}\"><h2>{}</h2>{}</section>", &[&id, &title, content])
}

/// What is shown to whoever asks for it.
pub(crate) fn fold(id: &str, title: &str, content: &Html) -> Html {
    html("<details id=\"{}\"><summary>{}</summary>{}</details>", &[&id, &title, content])
}

pub(crate) fn paragraph(text: &dyn Part) -> Html {
    html("<p>{}</p>", &[text])
}

/// A paragraph of lesser weight.
pub(crate) fn note(text: &dyn Part) -> Html {
    html("<p class=\"quiet small\">{}</p>", &[text])
}

/// A column's title, and whether figures stand in it.
type Column = (&'static str, bool);

/// A table whose rows become cards on a narrow screen; where there are no rows, a sentence. Its name is for those who hear the page.
pub(crate) fn table(name: &str, columns: &[Column], rows: &Html, none: &str) -> Html {
    if rows.is_empty() {
        return html("<p class=\"empty\">{}</p>", &[&none]);
    }
    let head = |(title, number): &Column| {
        html("<th scope=\"col\"{}>{}</th>", &[&number.then(|| html(" class=\"num\"", &[])), title])
    };
    let titles: Vec<&str> = columns.iter().map(|(title, _)| *title).collect();
    html(
        "<div class=\"scroll\" tabindex=\"0\" role=\"group\" aria-label=\"{}\"><table><caption class=\"unseen\">{}</caption>\
         <thead><tr>{}</tr></thead><tbody>{}</tbody></table></div>",
        &[&name, &name, &columns.iter().map(head).collect::<Html>(), &rows.labelled(&titles)],
    )
}

/// Names and values.
pub(crate) fn facts(rows: &[(&str, &dyn Part)]) -> Html {
    let rows: Html = rows.iter().map(|(name, value)| html("<dt>{}</dt><dd>{}</dd>", &[name, *value])).collect();
    html("<dl class=\"facts\">{}</dl>", &[&rows])
}

/// One link of a navigation.
pub(crate) fn tab(address: &str, name: &str, current: bool) -> Html {
    html("<li><a href=\"{}\"{}>{}</a></li>", &[&address, &current.then(|| html(" aria-current=\"page\"", &[])), &name])
}

pub(crate) fn tabs(name: &str, tabs: &Html) -> Html {
    html("<nav class=\"tabs\" aria-label=\"{}\"><ul>{}</ul></nav>", &[&name, tabs])
}

/// The way to the pages before and after this one of a list; `total` where the rows are counted.
pub(crate) fn pager(query: &Form, (shown, per_page): (usize, u32), total: Option<u32>, more: bool) -> Html {
    let page = query.page();
    let before = u64::from(page - 1) * u64::from(per_page);
    let link =
        |page: u32, name: &str| html(" · <a href=\"{}\">{}</a>", &[&query.with("page", &page.to_string()), &name]);
    let more = more || total.is_some_and(|total| before + (shown as u64) < total.into());
    match shown {
        0 if page > 1 => note(&html("This page is behind the last{}", &[&link(1, "To the first")])),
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

/// The beginning of a hash, whole on hover.
pub(crate) fn short_id(bytes: &[u8]) -> Html {
    if bytes.is_empty() {
        return html("–", &[]);
    }
    html("<span class=\"id\" title=\"{}\">{}…</span>", &[&hex::encode(bytes), &units::short_hex(bytes)])
}

/// A whole id or hash; a dash for none.
pub(crate) fn whole_id(bytes: &[u8]) -> Html {
    if bytes.is_empty() { html("–", &[]) } else { html("<span class=\"id\">{}</span>", &[&hex::encode(bytes)]) }
}

/// The beginning of an id as the way to its page under `folder`; a dash for none.
fn link(folder: &str, id: &[u8]) -> Html {
    if id.is_empty() {
        return html("–", &[]);
    }
    html("<a class=\"id\" href=\"/{}/{}\">{}</a>", &[&folder, &hex::encode(id), &units::short_hex(id)])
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

/// Sentences of the cluster, which are written for a terminal: what stands between backticks is set as code, and whole ids are cut short,
/// as links where the word before says what they are.
pub(crate) fn prose(text: &str) -> Html {
    let plain = |text: &str| {
        let mut before = String::new();
        let word = |word: &str| {
            let kind = std::mem::replace(&mut before, word.trim().to_lowercase());
            let digits = word.find(|letter: char| !letter.is_ascii_hexdigit()).unwrap_or(word.len());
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
    let piece =
        |(at, piece): (usize, &str)| if at % 2 == 1 { html("<code>{}</code>", &[&piece]) } else { plain(piece) };
    text.split('`').enumerate().map(piece).collect()
}

/// What a job is called.
pub(crate) fn job_name(job: &v1::Job) -> &str {
    if job.name.trim().is_empty() { "unnamed job" } else { &job.name }
}

/// A state in words, coloured by what it means.
pub(crate) fn badge(state: &str) -> Html {
    let meaning = match state {
        "idle" | "open" | "settled" | "completed" | "accepted" | "equal" | "leader" | "active" | "succeeded"
        | "written" => "good",
        "drilling" | "working" | "rented" | "training" | "running" | "seeding" | "challenging" | "verifying"
        | "leased" | "committed" | "revealed" | "revealing" | "replayed" | "follower" | "tickets" | "drawing"
        | "writing" | "attesting" | "connecting" => "busy",
        "waiting" | "candidate" | "lost" | "left" | "unopened" | "void" | "lapsed" | "expired" | "resting"
        | "draining" | "undrawn" | "unanswered" | "unattested" => "warn",
        "rejected" | "failed" | "silent" | "suspended" | "revoked" | "guilty" | "unequal" | "forfeited" | "wrong" => {
            "bad"
        }
        _ => "plain",
    };
    html("<span class=\"badge {}\">{}</span>", &[&meaning, &state])
}

/// A point in time, which the page's script puts into the reader's own zone.
pub(crate) fn moment(ms: u64) -> Html {
    if ms == 0 {
        return html("–", &[]);
    }
    let shown = units::moment(ms);
    html("<time datetime=\"{}Z\">{} UTC</time>", &[&shown.replace(' ', "T"), &shown])
}

/// A bar that shows how far something is.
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
    fn ids_in_sentences_lead_somewhere_and_the_rest_stays_text() {
        let id = "ab".repeat(20);
        let text = prose(&format!("Machine {id}, <é> `x <y>` {id}0.")).into_string();
        let wanted = format!(
            "Machine <a class=\"id\" href=\"/machines/{id}\">ababababab</a>, &lt;é&gt; <code>x &lt;y&gt;</code> {id}0."
        );
        assert_eq!(text, wanted);
    }
}
