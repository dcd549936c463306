//! Makes a failing string of bytes small: first shorter, then with more zeros. This knows nothing of what the bytes
//! mean; a shorter string is a shorter run, and a zero is the mildest choice.

/// Returns the smallest string found for which `fails` holds, after at most `tries_max` tries. `fails` must hold for
/// `bytes`.
pub fn shrink(bytes: Vec<u8>, tries_max: usize, mut fails: impl FnMut(&[u8]) -> bool) -> Vec<u8> {
    let mut tries = 0;
    let mut smallest = bytes;
    let mut attempt = |candidate: Vec<u8>, smallest: &mut Vec<u8>| {
        tries += 1;
        let better = tries <= tries_max && fails(&candidate);
        if better {
            *smallest = candidate;
        }
        better
    };
    loop {
        let before = smallest.clone();
        // The end can usually go: everything after the failure.
        let mut cut = smallest.len() / 2;
        while cut > 0 && !smallest.is_empty() {
            let shorter = smallest[..smallest.len() - cut.min(smallest.len())].to_vec();
            if !attempt(shorter, &mut smallest) {
                cut /= 2;
            }
        }
        for piece in [256, 64, 16, 4, 2, 1] {
            let mut at = 0;
            while at < smallest.len() {
                let end = (at + piece).min(smallest.len());
                let without = [&smallest[..at], &smallest[end..]].concat();
                if attempt(without, &mut smallest) {
                    continue;
                }
                let mut zeroed = smallest.clone();
                zeroed[at..end].fill(0);
                if zeroed != smallest {
                    attempt(zeroed, &mut smallest);
                }
                at = end;
            }
        }
        if smallest == before {
            return smallest;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::shrink;

    #[test]
    fn shrinking_removes_bytes_that_do_not_affect_the_failure() {
        let bytes: Vec<u8> = (0..200).collect();
        let fails = |bytes: &[u8]| bytes.contains(&77) && bytes.iter().filter(|byte| **byte > 150).count() >= 2;
        let small = shrink(bytes, 10_000, fails);
        assert_eq!(small.len(), 3, "{small:?}");
        assert!(fails(&small));
    }

    #[test]
    fn nothing_is_tried_once_the_empty_string_fails() {
        let mut tries = 0;
        let small = shrink(vec![1; 4_096], 10_000, |_| {
            tries += 1;
            true
        });
        assert!(small.is_empty() && tries < 20, "{tries} tries");
    }

    #[test]
    fn it_ends_after_so_many_tries() {
        let mut tries = 0;
        let small = shrink(vec![1; 4_096], 10, |small| {
            tries += 1;
            small.len() >= 100
        });
        assert!(tries == 10 && small.len() < 4_096);
    }
}
