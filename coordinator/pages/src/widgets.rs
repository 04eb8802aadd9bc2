//! Forms and their fields. They are plain HTML: the page's script only shows their errors in place, and has the wallet sign.

use crate::{
    form::Form,
    html::{Html, Part, html},
    units,
    visit::Visit,
};

/// The field that gets a random value when its page is sent; see [`Form::identity`].
pub(crate) const ONCE: &str = "<input type=\"hidden\" name=\"once\" value=\"\">";

/// Lengths of rents that people choose from, seconds.
pub(crate) const RENTS_S: [u64; 7] = [600, 3_600, 4 * 3_600, 12 * 3_600, 86_400, 7 * 86_400, 30 * 86_400];

/// How much a button stands out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Weight {
    /// What the page is for.
    First,
    Second,
    /// What cannot be taken back.
    Grave,
}

impl Weight {
    pub(crate) const fn class(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::Second => "second",
            Self::Grave => "grave",
        }
    }
}

/// A form that is sent to `action` with hidden values, the fields that a person fills in, and one button.
pub(crate) fn form(action: &str, hidden: &[(&str, &str)], fields: &Html, (weight, button): (Weight, &str)) -> Html {
    let hidden: Html = hidden.iter().map(|(name, value)| concealed(name, value)).collect();
    html(
        "<form class=\"deed\" method=\"post\" action=\"{}\">{}{}{}<button class=\"{}\">{}</button></form>",
        &[&action, &html(ONCE, &[]), &hidden, fields, &weight.class(), &button],
    )
}

/// A form that is only a button: it does a deed to the thing of an id, and stays on the page.
pub(crate) fn button(visit: &Visit, deed: &str, (name, id): (&str, &[u8]), button: (Weight, &str)) -> Html {
    let hidden = [(name, &*hex::encode(id)), ("next", visit.request.path())];
    form(&format!("/do/{deed}"), &hidden, &Html::default(), button)
}

/// A form that chooses what a page shows.
pub(crate) fn filters(address: &str, fields: &Html, button: &str) -> Html {
    html(
        "<form class=\"filters\" action=\"{}\">{}<div class=\"actions\"><button class=\"second\">{}</button><a href=\"{}\">Reset</a></div></form>",
        &[&address, fields, &button, &address],
    )
}

pub(crate) fn concealed(name: &str, value: &str) -> Html {
    html("<input type=\"hidden\" name=\"{}\" value=\"{}\">", &[&name, &value])
}

/// A line to type into; `attributes` are further ones of its element.
pub(crate) fn input(label: &str, (name, value): (&str, &str), attributes: &'static str) -> Html {
    html("<label>{}<input name=\"{}\" value=\"{}\" {}></label>", &[&label, &name, &value, &html(attributes, &[])])
}

/// An amount of MAI that has to be given.
pub(crate) fn amount(label: &str, field: (&str, &str)) -> Html {
    input(label, field, "inputmode=\"decimal\" size=\"8\" required")
}

/// A choice among values and their names.
pub(crate) fn select<V: AsRef<str>, N: Part>(label: &str, (name, chosen): (&str, &str), options: &[(V, N)]) -> Html {
    let option = |(value, text): &(V, N)| {
        html(
            "<option value=\"{}\"{}>{}</option>",
            &[&value.as_ref(), &(value.as_ref() == chosen).then_some(" selected"), text],
        )
    };
    html(
        "<label>{}<select name=\"{}\">{}</select></label>",
        &[&label, &name, &options.iter().map(option).collect::<Html>()],
    )
}

/// Lengths of time as options.
pub(crate) fn lengths(seconds: impl IntoIterator<Item = u64>) -> Vec<(String, String)> {
    seconds.into_iter().map(|seconds| (seconds.to_string(), units::seconds(seconds))).collect()
}

/// A field of a query with the value that it came with.
pub(crate) fn kept<'a>(query: &'a Form, name: &'a str) -> (&'a str, &'a str) {
    (name, query.text(name))
}

/// A command to run elsewhere; the page's script adds the button that copies it.
pub(crate) fn command(line: &str) -> Html {
    html(
        "<div class=\"command\"><pre><code>{}</code></pre><button type=\"button\" data-copy>Copy</button></div>",
        &[&line],
    )
}

/// For a visitor without an account: the way to one, and back here.
pub(crate) fn account_first(visit: &Visit, purpose: &str) -> Html {
    let here = visit.request.uri().path_and_query().map_or("/", |target| target.as_str());
    let here = if here.contains("token=") { visit.request.path() } else { here };
    html(
        "<p><a class=\"button\" href=\"/account?next={}\">Open an account to {}</a></p>\
         <p class=\"quiet small\">It takes a minute, and needs no name or address.{}</p>",
        &[&crate::form::escaped(here), &purpose, &visit.genesis.test_network.then_some(" You get test money with it.")],
    )
}
