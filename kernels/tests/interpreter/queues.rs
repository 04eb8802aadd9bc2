//! Graphs, events, copies and the faults that are injected into launches.

use crate::support::Probe;
use cust::error::CudaError;
use cust::event::{Event, EventFlags};
use cust::function::Function;
use cust::launch;
use cust::memory::{AsyncCopyDestination as _, DeviceBuffer};
use cust::sys::{self, CUDA_KERNEL_NODE_PARAMS, cudaError_enum::*};
use std::ptr::null_mut;

/// Appends a decimal digit, which is its first argument, to the first word of its output.
const APPEND_DIGIT: &str = "setp.ne.u32 %p0, %thread, 0; @%p0 ret; cvt.u32.u64 %a, %in;
                            ld.global.u32 %b, [%out]; mad.lo.u32 %b, %b, 10, %a; st.global.u32 [%out], %b;";

/// Calls the driver with the description of a node, whose arguments are overwritten afterwards.
fn with_node(
    function: &Function<'_>,
    (digit, out): (u64, &DeviceBuffer<u32>),
    call: impl FnOnce(&CUDA_KERNEL_NODE_PARAMS) -> sys::CUresult,
) -> sys::CUresult {
    let mut values = [digit, out.as_device_ptr().as_raw()];
    let mut arguments = values.each_mut().map(|value| std::ptr::from_mut(value).cast());
    let result = call(&CUDA_KERNEL_NODE_PARAMS {
        func: function.to_raw(),
        gridDimX: 1,
        gridDimY: 1,
        gridDimZ: 1,
        blockDimX: 32,
        blockDimY: 1,
        blockDimZ: 1,
        sharedMemBytes: 0,
        kernelParams: arguments.as_mut_ptr(),
        extra: null_mut(),
    });
    std::hint::black_box(&mut values).fill(0);
    result
}

#[test]
fn a_graph_honours_only_its_dependencies_and_copies_its_arguments() {
    let Some(probe) = Probe::mock() else { return };
    let module = probe.module(APPEND_DIGIT).unwrap();
    let (function, stream) = (module.get_function("probe").unwrap(), probe.stream.as_inner());
    let mut out = probe.upload(&[]);
    let before = probe.driver().traffic().unwrap();
    let (mut graph, mut executable, mut nodes) = (null_mut(), null_mut(), Vec::new());
    // SAFETY: every pointer is valid during its call, and the mock checks the handles.
    unsafe {
        assert_eq!(sys::cuGraphCreate(&raw mut graph, 0), CUDA_SUCCESS);
        for (digit, dependencies) in [(1, 0..0), (2, 0..1), (3, 0..1), (4, 1..3)] {
            let (mut node, after) = (null_mut(), &nodes[dependencies]);
            let add = |request: &_| {
                sys::cuGraphAddKernelNode(
                    &raw mut node,
                    graph,
                    after.as_ptr(),
                    after.len(),
                    request,
                )
            };
            assert_eq!(with_node(&function, (digit, &out), add), CUDA_SUCCESS);
            nodes.push(node);
        }
        assert_eq!(sys::cuGraphInstantiateWithFlags(&raw mut executable, graph, 0), CUDA_SUCCESS);
        let update =
            |request: &_| sys::cuGraphExecKernelNodeSetParams(executable, nodes[3], request);
        let (zeros, mut results) = (probe.upload(&[]), std::collections::BTreeSet::new());
        for _ in 0..16 {
            out.async_copy_from(&*zeros, &probe.stream).unwrap();
            assert_eq!(with_node(&function, (5, &out), update), CUDA_SUCCESS);
            assert_eq!(sys::cuGraphLaunch(executable, stream), CUDA_SUCCESS);
            // An update does not affect the launch before it, although that has not run yet.
            assert_eq!(with_node(&function, (6, &out), update), CUDA_SUCCESS);
            results.insert(probe.download(&out).unwrap()[0]);
        }
        assert_eq!(results, [1235, 1325].into());
        assert_eq!(sys::cuGraphDestroy(graph), CUDA_SUCCESS);
        assert_eq!(with_node(&function, (7, &out), update), CUDA_ERROR_INVALID_VALUE);
        assert_eq!(sys::cuGraphExecDestroy(executable), CUDA_SUCCESS);
        assert_eq!(sys::cuGraphLaunch(executable, stream), CUDA_ERROR_INVALID_VALUE);
    }
    let after = probe.driver().traffic().unwrap();
    assert_eq!(
        [after.launches - before.launches, after.node_updates - before.node_updates],
        [16, 32]
    );
}

#[test]
fn simulated_time_follows_the_work() {
    let Some(probe) = Probe::mock() else { return };
    let (module, stream) = (probe.module("").unwrap(), &probe.stream);
    let time = |blocks: u32| {
        let [start, end] = [(); 2].map(|()| Event::new(EventFlags::DEFAULT).unwrap());
        start.record(stream).unwrap();
        // SAFETY: the kernel does not use its arguments.
        unsafe { launch!(module.probe<<<blocks, 256, 0, stream>>>(0_u64, 0_u64)).unwrap() };
        end.record(stream).unwrap();
        assert_eq!(end.elapsed_time_f32(&start), Err(CudaError::NotReady));
        end.synchronize().unwrap();
        end.elapsed_time_f32(&start).unwrap()
    };
    let short = time(10);
    assert!(short > 0.0 && time(10) == short && time(20) > short);
    probe.driver().inject("slow other").unwrap();
    assert_eq!(time(10), short);
    probe.driver().inject("slow other\nslow pro").unwrap();
    assert_eq!((time(10) / short).round(), 100.0);
}

#[test]
fn faults_apply_only_where_they_are_aimed() {
    let Some(probe) = Probe::mock() else { return };
    // Each thread writes twice the smallest subnormal number.
    let body = "mov.u32 %a, %ctaid.x; mad.wide.u32 %w0, %a, 128, %own_out; add.rn.f32 %a, 0f00000001, 0f00000001; st.global.u32 [%w0], %a;";
    let wrong_bits = |fault: &str, blocks: u32| {
        probe.driver().inject(fault).unwrap();
        let words = probe.run([blocks, 32], body, &[])?;
        Ok(words[..32 * blocks as usize].iter().map(|word| (word ^ 2).count_ones()).sum::<u32>())
    };
    assert_eq!(wrong_bits("subnormals", 1), Ok(32));
    assert_eq!(wrong_bits("large pro 4", 3), Ok(0));
    assert_eq!(wrong_bits("large pro 4", 4), Ok(1));
    assert_eq!(wrong_bits("large other 4", 4), Ok(0));
    assert_eq!(wrong_bits("ptx probe", 1), Err(CudaError::InvalidPtx));
    assert_eq!(wrong_bits("ptx other", 1), Ok(0));
}
