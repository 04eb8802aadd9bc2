//! Generates short stories from word lists, as an example dataset that a small model learns in a
//! minute. To write a coherent story, the model has to carry the name, the helper, the object and
//! its use from sentence to sentence.

use matrixai_protocol::{philox::Draw, sha256};

/// The size in bytes of the `example:stories` dataset.
pub const EXAMPLE_BYTES: usize = 2_000_000;

const HEROES: [(&str, [&str; 5], [&str; 5]); 2] = [
    ("she", ["Mia", "Ada", "Lea", "Ivy", "Nora"], ["fox", "mouse", "hen", "cat", "duck"]),
    ("he", ["Tom", "Ben", "Max", "Leo", "Finn"], ["bear", "wolf", "frog", "dog", "hare"]),
];
const TRAITS: [&str; 8] = ["small", "kind", "young", "brave", "shy", "clever", "quiet", "merry"];
const PLACES: [&str; 8] =
    ["river", "forest", "hill", "lake", "village", "garden", "mill", "bridge"];
const THINGS: [(&str, &str); 10] = [
    ("key", "open a door"),
    ("lamp", "see at night"),
    ("drum", "make music"),
    ("map", "find the way"),
    ("boat", "cross the water"),
    ("hat", "keep warm"),
    ("book", "read a story"),
    ("rope", "climb a tree"),
    ("cup", "drink tea"),
    ("bell", "call a friend"),
];
const COLOURS: [&str; 6] = ["red", "blue", "green", "yellow", "white", "golden"];
const HELPERS: [&str; 6] = ["owl", "goose", "goat", "horse", "crow", "hedgehog"];
const WEATHERS: [&str; 5] = ["sunny", "rainy", "windy", "snowy", "cold"];

/// Generates at least `bytes` bytes of stories, one per line. The output is deterministic, and each
/// story has at most 63 words and punctuation marks.
#[must_use]
pub fn generate(bytes: usize) -> String {
    let (mut text, mut rng) = (String::new(), Draw::new(&sha256(&[b"MatrixAI/stories/v1"]), 0));
    while text.len() < bytes {
        text.push_str(&story(&mut rng));
    }
    text
}

fn story(rng: &mut Draw) -> String {
    let (pronoun, names, animals) = pick(rng, &HEROES);
    let (thing, purpose) = pick(rng, &THINGS);
    let lists: [&[&str]; 7] = [&names, &animals, &TRAITS, &PLACES, &COLOURS, &HELPERS, &WEATHERS];
    let [name, animal, manner, position, colour, helper, weather] =
        lists.map(|words| pick(rng, words));
    let then = pick(
        rng,
        &[
            format!("So {name} took the {colour} {thing} home."),
            format!("{name} thanked the {helper}."),
        ],
    );
    let end = pick(
        rng,
        &[format!("Now {pronoun} could {purpose}."), format!("Together they could {purpose}.")],
    );
    format!(
        "{name} was a {manner} {animal} who lived near the {position}. One {weather} day {name} \
         found a {colour} {thing}. \"What is this?\" {pronoun} asked the {helper}. \"A {thing},\" \
         said the {helper}. \"With it you can {purpose}.\" {then} {end}\n"
    )
}

fn pick<T: Clone>(rng: &mut Draw, of: &[T]) -> T {
    of[rng.below(of.len() as u64) as usize].clone()
}
