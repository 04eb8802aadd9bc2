//! Tables of replies and answers for the reward `number`, and seeded fuzz tests of its parser.

use super::{of_answer, of_reply};

fn is_rewarded(reply: &str, answer: &str) -> bool {
    of_reply(reply).zip(of_answer(answer)).is_some_and(|(given, right)| given.matches(right))
}

/// Checks rows of a text, the number that it gives, and a number in it that it does not give. Each text
/// is tried as a reply and as the correct answer.
#[track_caller]
fn check(rows: &[(&str, &str, &str)]) {
    let is_read = |&&(text, right, wrong): &&(&str, &str, &str)| {
        is_rewarded(text, right)
            && is_rewarded(right, text)
            && !is_rewarded(text, wrong)
            && !is_rewarded(wrong, text)
    };
    let misread: Vec<_> = rows.iter().filter(|row| !is_read(row)).collect();
    assert!(misread.is_empty(), "{misread:#?}");
}

#[test]
fn a_marked_answer_takes_precedence_over_the_last_number() {
    check(&[
        ("#### 42\nI checked it in 2 ways.", "42", "2"),
        ("So 6 * 7 = <<6*7=42>>42\n####\n$1,042 (in 2 parts)", "1042", "2"),
        ("#### 7. I checked it in 2 ways.", "7", "2"),
        (r"She earns \boxed{18} coins in 3 days.", "18", "3"),
        (r"It is \boxed{17}, and not 18.", "17", "18"),
        (r"\boxed{17} is wrong, so \boxed{18} goes in \boxed{} 2 times.", "18", "17"),
        (r"$\boxed 9$ becomes $\fbox{x = -\frac{1}{2}}$ for 3", "-0.5", "9"),
        (r"\boxed{\frac{1}{3} \approx 0.33}", "1/3", "0.33"),
        (r"\boxed{\textbf{12}\text{ red apples}} in 3 bags", "12", "3"),
        ("<answer>\n42\n</answer> after 3 tries", "42", "3"),
        ("<answer>She has 42 coins.</answer> That took 3 tries.", "42", "3"),
        (r"\boxed{3} <ANSWER>\boxed{42} in 2 ways", "42", "3"),
        ("<SOLUTION>42</SOLUTION> 3", "42", "3"),
        ("The answer is 42, because 84 / 42 = 2.", "42", "2"),
        ("The final answer is $-42$. I checked it 2 times.", "-42", "42"),
        ("The answer is 7. I checked it 2 times.", "7", "2"),
        ("**Final Answer:**\n\n$$\n42\n$$\nIt took 3 steps.", "42", "3"),
        ("Answer: 3 apples + 4 apples = 7 apples in 2 bags", "7", "3"),
        ("The answer is 6 x 7 = 42 in 2 steps", "42", "6"),
        (r#"{"answer": 42, "steps": 3}"#, "42", "3"),
    ]);
}

#[test]
fn a_text_without_a_mark_gives_its_last_number() {
    check(&[
        ("Of 12 lamps, she sold 30.", "30", "12"),
        ("#### 1. Add the lamps\n#### Step 2\nThe sum is 30.", "30", "1"),
        ("Answer:\n1. Add the lamps.\nThe sum is 30.", "30", "1"),
        ("The answer is not 17, it is 18!", "18", "17"),
        ("To answer 2 questions, she needs **30** minutes.", "30", "2"),
        ("The area is 24 cm^2.", "24", "2"),
        ("The tank has 24 m³ of H2O at x_1.", "24", "3"),
        ("The balance is -$0.50.", "-.5", "0.5"),
        ("12 + 30 = 42", "42", "30"),
        ("答案是４２。", "42", "2"),
    ]);
    assert!(is_rewarded("Pages 3-5", "5") && is_rewarded("Items:\n- 5 apples", "5"));
}

#[test]
fn a_number_is_read_whole_in_every_notation() {
    let rows = [
        (r"40,\!320", "40320", "320"),
        (r"11,\! 111,\! 100", "11111100", "100"),
        ("1{,}000", "1000", "0"),
        (r"1\,000", "1000", "0"),
        ("1 234 567", "1234567", "567"),
        ("1'234.50", "1234.5", "234.5"),
        ("12,34,567", "1234567", "567"),
        ("1,250", "1250", "1.25"),
        ("1250,5", "1250.5", "5"),
        ("0,125", "1/8", "125"),
        ("1.250,50 €", "1250.5", "1.25"),
        ("2e-05", "0.00002", "5"),
        ("1.2505E+03", "1250.5", "3"),
        (r"1.5 \times 10^{-3}", "0.0015", "-3"),
        ("6.02 x 10²³", "6.02e23", "6.02"),
        ("2^{10}", "1024", "10"),
        ("1.5 million", "1,500,000", "1.5"),
        (r"\frac53", "5/3", "53"),
        (r"\frac{270}7\text{ degrees}", "270/7", "7"),
        (r"-\dfrac{2}{6}", "−1/3", "1/3"),
        ("1.5/2", "¾", "2"),
        (r"-1\frac{4}{5}", "-1.8", "-0.2"),
        ("2 1/2", "2½", "1/2"),
        (r"0.1\overline{6}", "1/6", "0.1"),
        (r"25\%", "0.25", "0.25%"),
        ("25 percent", "25", "2500"),
        (r"90^\circ", "90", "9"),
        (r"\$32,\!348", "32348", "348"),
        (r"864 \mbox{ inches}^2", "864", "2"),
        ("52_8", "52", "52_9"),
        ("4210_{5}", "4210_5", "5"),
        ("1_000", "1000", "1"),
        ("9.8 m/s^2", "9.8", "2"),
        (r"5\,\mu m", "5", "0"),
        (r"18 \text{ (dollars a day)}", "18", "1"),
        ("5.4cents", "5.4", "4"),
        ("60km/h", "60", "6"),
        (r"3\sqrt{2}", "sqrt(18)", r"7\sqrt{2}"),
        (r"\frac{\pi}{2}", "pi/2", "2"),
        (r"\frac{1+\sqrt5}{2}", "(1 + √5)/2", "√5/2"),
        ("0.333333", "1/3", "0.3333333"),
        ("1/3", "2/6", "0.333"),
        ("0.30000000000000004", "0.3", "0.3000001"),
        ("-0.0", "0", "1e-20"),
        (
            "123456789012345678901234567890",
            "123456789012345678901234567890.0",
            "123456789012345678901234567891",
        ),
    ];
    for form in ["N", "It is N.", r"\boxed{N} after 77 steps", "#### N\nThat took 77 steps."] {
        let texts = rows.map(|row| form.replace('N', row.0));
        check(&Vec::from_iter(texts.iter().zip(rows).map(|(text, row)| (&**text, row.1, row.2))));
    }
}

#[test]
fn an_answer_that_is_not_one_number_has_no_value() {
    let answers = "1, 5, 9|1,5,9|1,-2|3 or 5|3-5|x = 3, y = 5|(3,4]|(2,4)|(0, 9)|#DIV/0!|#N/A|Err:502|\
                   2k|5r^5|2ab|6+9i|x^3+3x-6|y = 2x + 3|5x - 7y + 4 = 0|x >= 5|52_b|4210_{n}|3:45|\
                   2024-01-05|1/2/2024|1.2.3|1/0|5!|1e999|2 hours 30 minutes|many||\
                   1 \\pm \\sqrt{19}|\\sqrt[3]{2}|\\sqrt{-4}|\\frac{x}{2}|2\\sin 3|\\log_2 3|\\{1, 2\\}";
    let texts = answers
        .split('|')
        .flat_map(|answer| [answer.to_owned(), format!(r"So \boxed{{{answer}}}.")]);
    let accepted: Vec<_> = texts.filter(|text| of_answer(text).is_some()).collect();
    assert!(accepted.is_empty(), "{accepted:#?}");
    for text in [
        "They are 3 and 5.",
        "It is x + 2.",
        "It is at (2,4).",
        r"\boxed{1} and \boxed{2}",
        "#### 3 or 5",
    ] {
        assert!(of_answer(text).is_none(), "{text}");
    }
}

#[test]
fn a_reply_that_gives_something_else_than_a_number_is_wrong() {
    for reply in [
        r"\boxed{4, 6, 9}",
        r"\boxed{9, 6, 4}",
        r"\boxed{4 + 5}",
        r"\boxed{9x}, so 9",
        r"\boxed{\text{none}} of 9",
        r"\boxed{9",
        "#### 9 or 4",
        "It is 9.\n#### unknown",
        "<answer>4, 9</answer>",
        "<answer>none</answer> 9",
        "The answer is 9 + 1.",
        r"It is \frac{x}{9}.",
        r"It is 2\sqrt{9}.",
        "It is 3:09.",
        "It is 9/0.",
    ] {
        assert!(!is_rewarded(reply, "9"), "{reply}");
    }
}

/// The generator xorshift64*, which makes each fuzz test the same in every run.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) as usize % bound
    }

    /// Returns a sequence of the fragments that the parser treats specially.
    fn text(&mut self) -> String {
        const FRAGMENTS: &str = "0|1|25|000|999|.|,|:|_|'| | |\n|-|−|+|*|**|/|^|=|≈|%|$|(|)|{|}|[|e|x|m|é|\
                                 答|²|½|√|π|９|\\|\\!|\\frac|\\text{|\\overline{|\\boxed|\\boxed{|####|\
                                 <answer>|</answer>|answer is| or | million";
        let fragments: Vec<&str> = FRAGMENTS.split('|').collect();
        (0..self.below(12)).map(|_| fragments[self.below(fragments.len())]).collect()
    }
}

#[test]
fn random_text_never_panics_and_never_overrides_a_tag() {
    let (mut random, mut numbers) = (Random(1), 0);
    for _ in 0..20_000 {
        let text = random.text();
        for number in [of_reply(&text), of_answer(&text)].into_iter().flatten() {
            assert!(number.matches(number), "{text:?}");
            numbers += 1;
        }
        assert!(is_rewarded(&format!("{text}<answer>-7.5</answer>"), "-15/2"), "{text:?}");
    }
    assert!(numbers > 5_000, "only {numbers} texts had a number");
}

#[test]
fn random_numbers_match_in_every_notation_and_differ_from_their_neighbours() {
    let mut random = Random(2);
    let written = |random: &mut Random, hundredths: usize| {
        let (whole, cents) = (hundredths / 100, hundredths % 100);
        let (thousands, units) = (whole / 1_000, whole % 1_000);
        match random.below(7) {
            0 => format!("{whole}.{cents:02}"),
            1 => format!("{thousands},{units:03}.{cents:02}"),
            2 => format!("{thousands}.{units:03},{cents:02}"),
            3 => format!("{hundredths}e-2"),
            4 => format!(r"{hundredths} \cdot 10^{{-2}}"),
            5 => format!("{}/300", 3 * hundredths),
            _ => format!(r"\frac{{{hundredths}}}{{100}}"),
        }
    };
    for _ in 0..5_000 {
        let hundredths = 100_000 + random.below(99_000_000);
        let [answer, same, next] = [0, 0, 1].map(|more| written(&mut random, hundredths + more));
        assert!(is_rewarded(&format!("It is {same}."), &answer), "{same}, {answer}");
        assert!(!is_rewarded(&format!("It is {next}."), &answer), "{next}, {answer}");
        assert!(!is_rewarded(&format!("It is -{same}."), &answer), "-{same}, {answer}");
    }
}

#[test]
fn deep_nesting_and_long_repetitions_exhaust_neither_stack_nor_time() {
    for fragment in
        ["(", "√", r"\frac{", r"\boxed{", "1(", "1,", "9", "π+", "x=", "####", "answer:"]
    {
        let text = fragment.repeat(5_000) + "\nIt is 7.";
        assert!(!is_rewarded(&text, "8") && !is_rewarded("8", &text), "{fragment}");
    }
}
