//! Forms and form fields. They are plain HTML, and the page's script only adds inline errors and
//! signing by the wallet.

use crate::{
    form::Form,
    html::{Html, Render, html},
    request_context::RequestContext,
    units,
};

/// The hidden nonce field, which gets a random value when its page is sent; see
/// [`Form::idempotency_key`].
pub(crate) const NONCE_FIELD: &str = "<input type=\"hidden\" name=\"once\" value=\"\">";

/// The rental durations that users can choose from, in seconds.
pub(crate) const RENTAL_DURATIONS_S: [u64; 7] =
    [600, 3_600, 4 * 3_600, 12 * 3_600, 86_400, 7 * 86_400, 30 * 86_400];

/// The visual style of a button.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ButtonStyle {
    /// The button performs the page's main action.
    Primary,
    Secondary,
    /// The button performs an action that cannot be undone.
    Danger,
}

impl ButtonStyle {
    pub(crate) const fn class(self) -> &'static str {
        match self {
            Self::Primary => "first",
            Self::Secondary => "second",
            Self::Danger => "grave",
        }
    }
}

/// Renders a form that posts to `action`, with hidden values, visible fields and one button.
pub(crate) fn form(
    action: &str,
    hidden: &[(&str, &str)],
    fields: &Html,
    (style, button): (ButtonStyle, &str),
) -> Html {
    let hidden: Html = hidden.iter().map(|(name, value)| hidden_input(name, value)).collect();
    html(
        "<form class=\"deed\" method=\"post\" action=\"{}\">{}{}{}<button \
         class=\"{}\">{}</button></form>",
        &[&action, &html(NONCE_FIELD, &[]), &hidden, fields, &style.class(), &button],
    )
}

/// Renders a single button that applies an action to the object with this id, and returns to the
/// same page.
pub(crate) fn button(
    context: &RequestContext,
    action: &str,
    (name, id): (&str, &[u8]),
    button: (ButtonStyle, &str),
) -> Html {
    let hidden = [(name, &*hex::encode(id)), ("next", context.request.path())];
    form(&format!("/do/{action}"), &hidden, &Html::default(), button)
}

/// Renders a form that filters a page's content.
pub(crate) fn filters(address: &str, fields: &Html, button: &str) -> Html {
    html(
        "<form class=\"filters\" action=\"{}\">{}<div class=\"actions\"><button \
         class=\"second\">{}</button><a href=\"{}\">Reset</a></div></form>",
        &[&address, fields, &button, &address],
    )
}

pub(crate) fn hidden_input(name: &str, value: &str) -> Html {
    html("<input type=\"hidden\" name=\"{}\" value=\"{}\">", &[&name, &value])
}

/// Renders a labelled text input. `attributes` holds additional HTML attributes.
pub(crate) fn input(label: &str, (name, value): (&str, &str), attributes: &'static str) -> Html {
    html(
        "<label>{}<input name=\"{}\" value=\"{}\" {}></label>",
        &[&label, &name, &value, &html(attributes, &[])],
    )
}

/// Renders a labelled input for several lines of text.
pub(crate) fn textarea(label: &str, (name, value): (&str, &str), rows: u32) -> Html {
    // HTML parsers drop the first line break, which would otherwise be one of the value's own.
    html(
        "<label>{}<textarea name=\"{}\" rows=\"{}\">\n{}</textarea></label>",
        &[&label, &name, &rows, &value],
    )
}

/// Renders the input for a project. Without an `earlier` value, it starts with the project of `matrixai open`.
pub(crate) fn project(context: &RequestContext, earlier: Option<&str>) -> Html {
    let default = context.site.agent.as_deref().map_or("", |agent| agent.default_project());
    let label = "Project for usage reports (public, optional)";
    input(label, ("project", earlier.unwrap_or(default)), "maxlength=\"64\"")
}

/// Renders a required input for an amount of MAI.
pub(crate) fn amount(label: &str, field: (&str, &str)) -> Html {
    input(label, field, "inputmode=\"decimal\" size=\"8\" required")
}

/// Renders the input for the spending limit of a training or of an inference batch.
pub(crate) fn model_budget(default: &str) -> Html {
    let label =
        "Spending limit in MAI (leave empty to use your own and borrowed machines for free)";
    input(label, ("budget", default), "inputmode=\"decimal\"")
}

/// Renders a drop-down list of values and their labels.
pub(crate) fn select<V: AsRef<str>, N: Render>(
    label: &str,
    (name, chosen): (&str, &str),
    options: &[(V, N)],
) -> Html {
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

/// Converts durations in seconds to drop-down options.
pub(crate) fn duration_options(seconds: impl IntoIterator<Item = u64>) -> Vec<(String, String)> {
    seconds.into_iter().map(|seconds| (seconds.to_string(), units::seconds(seconds))).collect()
}

/// Returns a form field's name with its current value from the URL's query string.
pub(crate) fn current_value<'a>(query: &'a Form, name: &'a str) -> (&'a str, &'a str) {
    (name, query.text(name))
}

/// Renders a shell command with a copy button, which the page's script activates.
pub(crate) fn command(line: &str) -> Html {
    html(
        "<div class=\"command\"><pre><code>{}</code></pre><button type=\"button\" \
         data-copy>Copy</button></div>",
        &[&line],
    )
}

/// Renders a link for a visitor without an account, which signs in or opens one, and then returns to this page.
pub(crate) fn sign_up_prompt(context: &RequestContext, purpose: &str) -> Html {
    let here = context.request.uri().path_and_query().map_or("/", |target| target.as_str());
    let here = if here.contains("token=") { context.request.path() } else { here };
    if context.expects_sign_in() {
        return html(
            "<p><a class=\"button\" href=\"/sign-in?next={}\">Sign in to {}</a></p>",
            &[&crate::form::percent_encode(here), &purpose],
        );
    }
    html(
        "<p><a class=\"button\" href=\"/account?next={}\">Open an account to {}</a></p><p \
         class=\"quiet small\">It takes a minute and needs no name or email address.{}</p>",
        &[
            &crate::form::percent_encode(here),
            &purpose,
            &context.genesis.test_network.then_some(" The account starts with test money."),
        ],
    )
}
