//! Suggestions for misspelled names.

use strsim::levenshtein;

/// Returns the known name closest to `written`, if at most a third of the letters differ.
pub fn nearest<'a>(written: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let wanted = written.to_lowercase();
    let distances = known.map(|name| (levenshtein(&wanted, &name.to_lowercase()), name));
    let (distance, name) = distances.min()?;
    (distance * 3 <= wanted.chars().count().max(name.chars().count())).then_some(name)
}

/// Returns a known name within two edits of `written`.
pub(super) fn find_typo<'a>(
    written: &str,
    known: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    const LETTERS_MAX: usize = 2;
    // Comparing lengths first rules out most names cheaply.
    known
        .filter(|name| {
            name.len().abs_diff(written.len()) <= LETTERS_MAX && name.len() > 3 * LETTERS_MAX
        })
        .find(|name| levenshtein(written, name) <= LETTERS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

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
