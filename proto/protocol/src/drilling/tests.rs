//! Tests of benchmark workloads, their credit, seeds and commitments.
#![allow(clippy::unwrap_used)]
use super::*;
use crate::test_support::hex;

fn workload(kernel: Kernel, params: &[u32]) -> Result<Workload, WorkloadError> {
    Workload::named(kernel.as_str(), params)
}

#[test]
fn kernel_names_round_trip() {
    for kernel in Kernel::BUILT_IN.into_iter().chain([Kernel::Program]) {
        assert_eq!(Kernel::parse(kernel.as_str()), Some(kernel));
    }
    assert_eq!(Kernel::parse("Igemm"), None);
    assert_eq!(Workload::named("Igemm", &[]), Err(WorkloadError::Kernel));
    assert_eq!(Workload::named("igemm", &[1; 9]), Err(WorkloadError::Count));
    assert_eq!(&Kernel::Memwalk.tag(), b"memwalk\0");
}

#[test]
fn header_and_key_are_those_published() {
    let seed = std::array::from_fn(|i| i as u8);
    let header = workload(Kernel::Igemm, &[64, 64, 64, 1]).unwrap().header(&seed);
    assert_eq!(&header[..24], b"MatrixAI/PoD/v1\0igemm\0\0\0");
    assert_eq!(header[56..64], [64, 0, 0, 0, 64, 0, 0, 0]);
    assert_eq!(Workload::key(&header), [0x232d_db71, 0xe61f_81e7]);
}

#[test]
fn sizes_of_the_specification() {
    // These are the workloads of size class S in §1.8.
    let igemm = workload(Kernel::Igemm, &[1024, 1024, 1024, 16]).unwrap();
    assert_eq!((igemm.ops(), igemm.rows()), (34_359_738_368, 16_384));
    let fgemm = workload(Kernel::Fgemm, &[1024, 1024, 1024, 8]).unwrap();
    assert_eq!((fgemm.ops(), fgemm.rows()), (17_179_869_184, 8192));
    let memwalk = workload(Kernel::Memwalk, &[23, 10, 4]).unwrap();
    assert_eq!((memwalk.ops(), memwalk.rows()), (1 << 25, 1 << 10));
    assert_eq!(memwalk.memory_bytes(), (128 << 20) + (8 << 10));
    let qmlp = workload(Kernel::Qmlp, &[256, 1024, 16, 10]).unwrap();
    assert_eq!((qmlp.ops(), qmlp.rows()), (8_589_934_592, 256));
    // The workloads of size class L are also within the limits.
    workload(Kernel::Igemm, &[8192, 8192, 8192, 64]).unwrap();
    workload(Kernel::Memwalk, &[27, 17, 8]).unwrap();
    workload(Kernel::Qmlp, &[8192, 4096, 64, 11]).unwrap();
}

#[test]
fn memwalk_can_be_sized_to_fill_any_memory() {
    for bytes in [20 << 20, 3_000_000_000, 15 << 30, 16_777_216_000, 64 << 30] {
        let workload = Workload::filling(bytes).unwrap();
        assert!(
            workload.memory_bytes() <= bytes && workload.memory_bytes() * 100 >= bytes * 96,
            "{workload:?}"
        );
        assert_eq!(workload.measures_memory(), bytes > 4 << 30);
    }
    assert_eq!(Workload::filling(1000), None);
    assert_eq!(workload(Kernel::Memwalk, &[12, 2, 1, 8]).unwrap().table_words(), 5120);
    assert!(Workload::filling(u64::MAX).unwrap().memory_bytes() > 120 << 30);
}

#[test]
fn credits() {
    assert_eq!(workload(Kernel::Igemm, &[4096, 4096, 4096, 1]).unwrap().credit_micro_ut(), 19_884);
    // The memory benchmark makes 2^25 reads, each with a credit factor (kappa) of 64.
    assert_eq!(
        workload(Kernel::Memwalk, &[23, 10, 4]).unwrap().credit_micro_ut(),
        (1 << 31) / 432_000
    );
}

#[test]
fn a_program_is_named_by_its_hash() {
    let program: Hash = std::array::from_fn(|at| at as u8);
    let workload = Workload::of_program(&program, 64, 8_879, 1).unwrap();
    assert_eq!(workload.params()[..2], [0x0302_0100, 0x0706_0504]);
    assert_eq!(
        (workload.ops(), workload.rows(), workload.memory_bytes()),
        (568_256_000, 64, 66_048)
    );
    assert_eq!((workload.steps_and_pages(), workload.credit_micro_ut()), ((8_879, 1), 2_630));
    assert!(workload.is_of(&program) && !workload.is_of(&[7; 32]));
    assert!(!super::tests::workload(Kernel::Igemm, &[1; 4]).unwrap().is_of(&program));
}

#[test]
fn parameters_out_of_range_are_named() {
    let assert_error = |kernel, params: &[u32], expect: &str| {
        assert_eq!(workload(kernel, params).unwrap_err().to_string(), expect);
    };
    assert_error(
        Kernel::Igemm,
        &[1, 1, 131_072, 1],
        "parameter k of igemm is 131072, must be 1 to 131071",
    );
    assert_error(Kernel::Igemm, &[0, 1, 1, 1], "parameter m of igemm is 0, must be 1 to 1048576");
    assert_error(Kernel::Igemm, &[1, 1, 1, 1, 1], "parameter 4 of igemm is not used and must be 0");
    assert_error(Kernel::Fgemm, &[1, 1, 1, 1, 2], "parameter fma of fgemm is 2, must be 0 to 1");
    assert_error(Kernel::Memwalk, &[33, 10, 1], "parameter p of memwalk is 33, must be 8 to 32");
    assert_error(
        Kernel::Memwalk,
        &[20, 11, 1],
        "memwalk blocks of 512 words are too short: at least 1024",
    );
    assert_error(
        Kernel::Memwalk,
        &[12, 6, 1],
        "memwalk blocks of 64 words are too short: at least 128",
    );
    assert_error(
        Kernel::Memwalk,
        &[12, 3, 1, 1],
        "memwalk blocks of 512 words are too short: at least 1024",
    );
    assert_error(
        Kernel::Fgemm,
        &[32_768, 65_536, 1, 1],
        "fgemm would need 8590589952 bytes of memory, more than 4294967296",
    );
    assert_error(
        Kernel::Fgemm,
        &[8192, 8192, 8192, 2048],
        "fgemm would take 2251799813685248 operations, more than 1125899906842624",
    );
}

#[test]
fn deserialisation_validates_workloads() {
    fn reads<T: for<'a> Deserialize<'a>>() {}
    reads::<Workload>();
    let raw = RawWorkload { kernel: Kernel::Igemm, params: [0; 8] };
    assert!(Workload::try_from(raw).is_err());
}

#[test]
fn commitments_bind_every_part() {
    let (unit, key, salt) = ([1; 20], [2; 32], [3; 32]);
    let digest = [4; 32];
    let whole = commitment(&unit, &key, &digest, &salt);
    assert_eq!(hex(&whole).len(), 64);
    assert_ne!(whole, commitment(&[9; 20], &key, &digest, &salt));
    assert_ne!(whole, commitment(&unit, &[9; 32], &digest, &salt));
    assert_ne!(whole, commitment(&unit, &key, &[9; 32], &salt));
    assert_ne!(whole, commitment(&unit, &key, &digest, &[9; 32]));
}

#[test]
fn seeds_and_quorums_follow_the_beacon() {
    let (r, other, unit) = ([1; 32], [2; 32], [3; 20]);
    assert_ne!(unit_seed(&r, &unit), unit_seed(&other, &unit));
    assert_ne!(unit_seed(&r, &unit), unit_seed(&r, &[4; 20]));
    let quorum = |r| assignment_draw(r, &unit).draw_distinct(1000, 3);
    assert_eq!(quorum(&r), quorum(&r));
    assert_ne!(quorum(&r), quorum(&other));
}
