//! Suggestions for misspelled names.

/// Returns the known name closest to `written`, if at most a third of the letters differ.
pub fn nearest<'a>(written: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let letters = |name: &str| name.to_lowercase().chars().collect::<Vec<_>>();
    let wanted = letters(written);
    let (distance, name) = known.map(|name| (distance(&wanted, &letters(name)), name)).min()?;
    (distance * 3 <= wanted.len().max(name.chars().count())).then_some(name)
}

/// Returns a known name within two edits of `written`.
pub(super) fn find_typo<'a>(
    written: &str,
    known: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    const LETTERS_MAX: usize = 2;
    let wanted: Vec<char> = written.chars().collect();
    // Comparing lengths first rules out most names cheaply.
    known
        .filter(|name| {
            name.len().abs_diff(written.len()) <= LETTERS_MAX && name.len() > 3 * LETTERS_MAX
        })
        .find(|name| distance(&wanted, &name.chars().collect::<Vec<_>>()) <= LETTERS_MAX)
}

/// Returns the Levenshtein distance.
fn distance(a: &[char], b: &[char]) -> usize {
    // One row of the table: the distances from the current prefix of `a` to each prefix of `b`.
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, letter) in a.iter().enumerate() {
        let mut before = i;
        let mut left = i + 1;
        for (cell, other) in row.iter_mut().skip(1).zip(b) {
            let best = (before + usize::from(letter != other)).min(left + 1).min(*cell + 1);
            before = std::mem::replace(cell, best);
            left = best;
        }
        if let Some(first) = row.first_mut() {
            *first = i + 1;
        }
    }
    row.last().copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn between(a: &str, b: &str) -> usize {
        distance(&a.chars().collect::<Vec<_>>(), &b.chars().collect::<Vec<_>>())
    }

    #[test]
    fn counts_letters() {
        for (a, b, letters) in [
            ("", "", 0),
            ("", "abc", 3),
            ("abc", "", 3),
            ("kitten", "sitting", 3),
            ("flaw", "lawn", 2),
        ] {
            assert_eq!(between(a, b), letters, "{a} {b}");
        }
    }

    #[test]
    fn suggests_only_close_matches() {
        let known = ["listenPort", "brokerName", "brokerClusterName"];
        let nearest = |written| nearest(written, known.into_iter());
        assert_eq!(nearest("listenport"), Some("listenPort"));
        assert_eq!(nearest("brokerNam"), Some("brokerName"));
        assert_eq!(nearest("brokerClusterNames"), Some("brokerClusterName"));
        assert_eq!(nearest("storePathRootDir"), None);
        assert_eq!(nearest(""), None);
        let find_typo = |written| find_typo(written, known.into_iter());
        assert_eq!(find_typo("brokrNames"), Some("brokerName"));
        assert_eq!([find_typo("brokerRole"), find_typo("brokerNameNow"), find_typo("")], [None; 3]);
    }
}
