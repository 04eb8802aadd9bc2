//! Properties of the key generation and of the threshold VRF, over keys of every small size.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::vrf::{
    challenge, output, public_key, scalar_of,
    threshold::{self, Share},
};
use curve25519_dalek::constants::EIGHT_TORSION;

const ALPHA: Hash = [7; 32];

/// A group in which a majority has dealt.
struct Group {
    parameters: Parameters,
    seeds: Vec<[u8; 32]>,
    dealings: Vec<Vec<u8>>,
}

impl Group {
    fn new(holders: usize, variant: u8) -> Self {
        let seeds: Vec<_> = (0..holders as u8).map(|at| sha256(&[&[variant, at]])).collect();
        let parameters =
            Parameters { id: [variant; 32], holders: seeds.iter().map(public_key).collect() };
        let dealings = (0..threshold(holders)).map(|at| parameters.deal(at, &seeds[at])).collect();
        Self { parameters, seeds, dealings }
    }

    fn dealings(&self) -> Vec<(usize, &[u8])> {
        self.dealings.iter().map(Vec::as_slice).enumerate().collect()
    }

    fn key_share(&self, holder: usize) -> Result<KeyShare, Complaint> {
        self.parameters.key_share((holder, &self.seeds[holder]), &self.dealings())
    }

    /// Returns the group's key and every holder's share of the output for [`ALPHA`].
    fn shares(&self) -> ([u8; 32], Vec<Share>) {
        let key = self.parameters.public_key(&self.dealings()).unwrap();
        let share = |(holder, key): (usize, [u8; 32])| Share {
            holder: holder as u8,
            key,
            proof: self.key_share(holder).unwrap().prove(&ALPHA),
        };
        (key.group_key, key.verification_keys.into_iter().enumerate().map(share).collect())
    }

    /// Returns the offset of a holder's ciphertext in a dealing.
    fn ciphertext_offset(&self, holder: usize) -> usize {
        (threshold(self.seeds.len()) + 1 + holder) * 32
    }
}

/// Returns a proof that verifies although a point of order 2 is added to Gamma.
fn prove_with_torsion(secret: &Secret, h: &EdwardsPoint) -> [u8; PROOF_BYTES] {
    let (gamma, h_bytes) = ((secret.x * h + EIGHT_TORSION[4]).compress(), h.compress());
    let attempt = |k: Scalar| {
        let (u, v) = (EdwardsPoint::mul_base(&k), k * h);
        let c = challenge(&secret.public, h_bytes.as_bytes(), gamma.as_bytes(), &u, &v);
        let s = k + scalar_of(&c) * secret.x;
        [gamma.as_bytes().as_slice(), &c, s.as_bytes()].concat().try_into().unwrap()
    };
    let mut attempts = (1_u64..200).map(Scalar::from).map(attempt);
    attempts.find(|proof| verify_at(&secret.public, h, proof).is_some()).unwrap()
}

#[test]
fn every_majority_gives_the_output_of_the_dealt_secrets_and_no_minority_gives_one() {
    for holders in 1..=7 {
        let group = Group::new(holders, holders as u8);
        let ((group_key, shares), needed) = (group.shares(), threshold(holders));
        // The oracle adds the dealers' secrets, which no participant can do.
        let secret_of_dealer = |seed: &[u8; 32]| {
            let (id, number) = (&group.parameters.id, 1_u64.to_le_bytes());
            let hash = sha512(&[b"MatrixAI/dkg/secret/v1", seed, id, &number]);
            Scalar::from_bytes_mod_order_wide(&hash)
        };
        let secret: Scalar = group.seeds[..needed].iter().map(secret_of_dealer).sum();
        assert_eq!(secret_of(secret).public, group_key);
        let expected = output(&(secret * encode_to_curve(&group_key, &ALPHA).unwrap()));
        for mask in 0..1_u32 << holders {
            let subset: Vec<Share> =
                shares.iter().filter(|share| (mask >> share.holder) & 1 == 1).copied().collect();
            assert_eq!(
                threshold::verify(&group_key, needed as u8, &ALPHA, &subset),
                (subset.len() >= needed).then_some(expected),
                "subset {mask:b} of {holders}"
            );
        }
        // The polynomial has the full degree, so a minority interpolates another value.
        let minority = threshold::verify(&group_key, needed as u8 - 1, &ALPHA, &shares);
        assert_ne!(minority, Some(expected));
    }
}

#[test]
fn altered_repeated_and_unordered_shares_are_refused() {
    let (group_key, shares) = Group::new(4, 20).shares();
    let verify = |shares: &[Share]| threshold::verify(&group_key, 3, &ALPHA, shares);
    assert!(verify(&shares).is_some());
    for bit in 0..PROOF_BYTES * 8 {
        // The last share is not needed for the output, and is verified nevertheless.
        let mut altered = shares.clone();
        altered[3].proof[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(verify(&altered), None, "bit {bit}");
        assert!(!threshold::is_valid(&group_key, &ALPHA, &altered[3]));
    }
    assert_eq!(verify(&[shares[0], shares[1], shares[1]]), None);
    assert_eq!(verify(&[shares[1], shares[0], shares[2]]), None);
    assert_eq!(
        verify(&[shares[0], shares[1], Share { proof: shares[3].proof, ..shares[2] }]),
        None
    );
    assert_eq!(threshold::verify(&group_key, 3, &[8; 32], &shares), None);
    assert_eq!(threshold::verify(&shares[0].key, 3, &ALPHA, &shares), None);
    assert!((0..300).all(|length| threshold::verify_encoded(&vec![1; length]).is_none()));
}

#[test]
fn a_point_of_small_order_in_a_share_does_not_change_the_output() {
    for variant in 30..38 {
        let group = Group::new(4, variant);
        let (group_key, mut shares) = group.shares();
        shares.remove(usize::from(variant % 3) + 1);
        let expected = threshold::verify(&group_key, 3, &ALPHA, &shares).unwrap();
        let h = encode_to_curve(&group_key, &ALPHA).unwrap();
        shares[0].proof = prove_with_torsion(&group.key_share(0).unwrap().secret, &h);
        assert_eq!(threshold::verify(&group_key, 3, &ALPHA, &shares), Some(expected));
    }
}

#[test]
fn every_altered_dealing_is_malformed_or_convicts_its_dealer() {
    let mut group = Group::new(3, 40);
    let honest = group.dealings[1].clone();
    let mut convictions = 0;
    for byte in 0..honest.len() {
        group.dealings[1].clone_from(&honest);
        group.dealings[1][byte] ^= 1 << (byte % 8);
        if !group.parameters.is_well_formed(1, &group.dealings[1]) {
            continue;
        }
        let complains = |holder| Some((holder, group.key_share(holder).err()?));
        let (holder, complaint) = (0..3).find_map(complains).unwrap();
        assert_eq!(complaint.dealer, 1);
        assert!(group.parameters.is_justified(holder, &complaint, &group.dealings[1]));
        convictions += 1;
    }
    assert!(convictions > 90, "{convictions}");
}

#[test]
fn an_honest_dealer_cannot_be_framed() {
    let mut group = Group::new(4, 50);
    let honest = group.dealings[0].clone();
    let offset = group.ciphertext_offset(2);
    group.dealings[0][offset] ^= 1;
    let complaint = group.key_share(2).unwrap_err();
    let parameters = &group.parameters;
    assert!(parameters.is_justified(2, &complaint, &group.dealings[0]));
    assert!(!parameters.is_justified(2, &complaint, &honest));
    assert!((0..6).all(|holder| !parameters.is_justified(holder, &complaint, &honest)));
    let base = parameters.decode(&honest).unwrap().ephemeral.mul_by_cofactor();
    let proof = prove_with_torsion(&Secret::expand(&group.seeds[2]), &base);
    assert!(!parameters.is_justified(2, &Complaint { dealer: 0, proof }, &honest));
}

#[test]
fn a_dealing_cannot_be_copied_in_whole_or_in_part() {
    let group = Group::new(4, 60);
    let (parameters, [first, second, ..]) = (&group.parameters, group.dealings.as_slice()) else {
        panic!("three holders have dealt")
    };
    assert!(parameters.is_well_formed(0, first) && parameters.is_well_formed(1, second));
    assert!(!parameters.is_well_formed(1, first));
    assert!(!Parameters { id: [0; 32], ..parameters.clone() }.is_well_formed(0, first));
    assert!(!parameters.is_well_formed(0, &first[1..]));
    let (ephemeral, proofs) = (group.ciphertext_offset(0) - 32, group.ciphertext_offset(4));
    for (point, proof) in [(0, proofs), (ephemeral, proofs + PROOF_BYTES)] {
        let mut copy = second.clone();
        copy[point..point + 32].copy_from_slice(&first[point..point + 32]);
        copy[proof..proof + PROOF_BYTES].copy_from_slice(&first[proof..proof + PROOF_BYTES]);
        assert!(!parameters.is_well_formed(1, &copy));
    }
}

#[test]
fn only_its_holder_decrypts_a_share() {
    let group = Group::new(4, 70);
    assert!(group.parameters.key_share((1, &group.seeds[2]), &group.dealings()).is_err());
}
