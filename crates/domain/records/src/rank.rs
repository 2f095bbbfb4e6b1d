//! Orders nodes by rendezvous hashing, so that jobs and packages spread evenly without coordination.

/// Hashes a job or operation id and a node name with FNV-1a. All releases must compute the same value for a package.
/// The final mixing separates names that differ only in their last character.
pub(crate) fn rank(id: &str, node: &str) -> u64 {
    let bytes = id.bytes().chain(node.bytes());
    let hash: u64 = bytes
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    let mixed = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    mixed ^ (mixed >> 33)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_names_get_similar_shares() {
        let names: Vec<_> = (0..200).map(|number| format!("node-{number}")).collect();
        let mut shares = [0; 200];
        for job in 0..10_000_u128 {
            let id = format!("{:032x}", job.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835));
            shares[(0..200).max_by_key(|node| rank(&id, &names[*node])).unwrap()] += 1;
        }
        assert!(shares.iter().all(|share| (20..=90).contains(share)), "{shares:?}");
    }
}
