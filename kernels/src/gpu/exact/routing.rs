//! The routes of a mixture of experts on the device, and the launches that use them
//! (`cuda/layers/routing.cuh`).
//!
//! A *route* assigns a token to an expert. The experts' products work on one row for each route, sorted by
//! expert. No launch depends on the routes' values, so the host never waits for them.

use super::arrays::{DeviceArray, DeviceMatrix, dimension};
use super::rows::strips;
use super::stream::GpuStream;
use super::weights::{ExpertSegments, SEGMENT_ROWS};
use matrixai_protocol::language::{EXPERTS_MAX, Experts};

/// The routes of a batch. Each token has `active` consecutive ones, in ascending order of their experts.
#[derive(Debug, Default)]
pub struct DeviceRoutes {
    pub(super) experts: DeviceArray<u32>,
    /// The factor of each route's output.
    pub(super) shares: DeviceArray,
    /// The sorted row of each route, and the token of each sorted row.
    pub(super) places: DeviceArray<u32>,
    pub(super) sources: DeviceArray<u32>,
    pub(super) segments: DeviceArray<u32>,
    tokens: usize,
    active: usize,
    count: usize,
}

#[derive(Clone, Copy)]
#[repr(C)]
struct RoutesArgument {
    /// The addresses of the experts, the places and the shares.
    lists: [u64; 3],
    tokens: u32,
    active: u32,
}

impl DeviceRoutes {
    /// Returns the number of routes.
    #[must_use]
    pub const fn rows(&self) -> usize {
        self.tokens * self.active
    }

    /// Returns the division of the sorted rows among the experts.
    #[must_use]
    pub fn segments(&self) -> ExpertSegments<'_> {
        let (rows, rows_max) = (self.rows(), self.tokens.min(SEGMENT_ROWS));
        // Only the last segment of an expert can be partial.
        let experts = self.count.min(rows);
        let entries = match self.tokens <= rows_max {
            true => experts,
            false => (rows + (rows_max - 1) * experts) / rows_max,
        };
        ExpertSegments { list: self.segments.slice(0..3 * entries, 3), rows_max }
    }

    fn argument(&self) -> RoutesArgument {
        RoutesArgument {
            lists: [self.experts.address(), self.places.address(), self.shares.address()],
            tokens: dimension(self.tokens),
            active: dimension(self.active),
        }
    }
}

impl GpuStream {
    /// Chooses the experts of each row of logits, and sorts the routes. A tie goes to the lower index.
    /// `factors` holds a factor for the shares of each expert.
    pub fn route(
        &self,
        logits: DeviceMatrix<'_>,
        (settings, factors): (Experts, Option<DeviceMatrix<'_>>),
        routes: &mut DeviceRoutes,
    ) {
        self.choose_experts(logits, (settings, factors), routes);
        self.sort_routes(routes);
    }

    /// Gives the lists their lengths for this many tokens. Their contents are then arbitrary.
    pub(super) fn fit_routes(&self, routes: &mut DeviceRoutes, tokens: usize, settings: Experts) {
        let Experts { count, active, .. } = settings;
        assert!(active <= count && count <= EXPERTS_MAX, "the kernels support the mixture");
        (routes.tokens, routes.active, routes.count) = (tokens, active as usize, count as usize);
        let rows = routes.rows();
        for list in [&mut routes.experts, &mut routes.places, &mut routes.sources] {
            self.fit(list, rows);
        }
        self.fit(&mut routes.shares, rows);
        self.fit(&mut routes.segments, 3 * rows);
    }

    pub(super) fn choose_experts(
        &self,
        logits: DeviceMatrix<'_>,
        (settings, factors): (Experts, Option<DeviceMatrix<'_>>),
        routes: &mut DeviceRoutes,
    ) {
        assert_eq!(logits.columns, settings.count, "each expert has a logit");
        self.fit_routes(routes, logits.rows(), settings);
        let factors = factors.map_or(0, |factors| factors.list(routes.count));
        let segments = if routes.tokens == 1 { routes.segments.address() } else { 0 };
        self.launch(
            "exact_route",
            [routes.tokens, 1, 1],
            &[&logits, &u32::from(settings.normalises), &factors, &routes.argument(), &segments],
        );
    }

    pub(super) fn sort_routes(&self, routes: &DeviceRoutes) {
        if routes.tokens == 1 {
            return;
        }
        let (ExpertSegments { list, rows_max }, sources) =
            (routes.segments(), routes.sources.address());
        self.launch(
            "exact_sort_routes",
            [routes.count, 1, 1],
            &[&routes.argument(), &sources, &list.address, &list.rows, &dimension(rows_max)],
        );
    }

    /// Returns the input of each sorted row, given those of the tokens. `copies` is a scratch array.
    pub fn routed_inputs<'a>(
        &self,
        routes: &DeviceRoutes,
        mut x: DeviceMatrix<'a>,
        copies: &'a mut DeviceArray,
    ) -> DeviceMatrix<'a> {
        assert_eq!(x.rows(), routes.tokens, "the shapes agree");
        if routes.tokens == 1 {
            (x.rows, x.stride) = (dimension(routes.active), 0);
            return x;
        }
        let copies = self.shaped(copies, routes.rows(), x.columns());
        self.copy_rows((x, Some(routes.sources.matrix(1))), (copies, None));
        copies
    }

    /// Adds its expert's row of `biases` to each sorted row of `x`, and applies
    /// [`crate::exact::InstructionSet::clamped_swiglu`] with this limit and steepness.
    pub fn clamped_swiglu(
        &self,
        routes: &DeviceRoutes,
        [x, biases]: [DeviceMatrix<'_>; 2],
        [limit, steepness]: [f32; 2],
        y: DeviceMatrix<'_>,
    ) {
        let has_rows = y.rows() == routes.rows() && biases.rows() == routes.count;
        let has_shape = x.shape() == [y.rows, 2 * y.columns] && biases.columns == x.columns;
        assert!(has_rows && has_shape, "the shapes agree");
        self.launch(
            "exact_clamped_swiglu",
            strips(y),
            &[&x, &routes.argument(), &biases, &limit, &steepness, &y],
        );
    }

    /// Writes each token's sum of its routes' shares times their sorted rows of `outputs`. Any `biases`,
    /// which have a row for each expert, are first added to the outputs.
    pub fn sum_experts(
        &self,
        routes: &DeviceRoutes,
        (outputs, biases): (DeviceMatrix<'_>, Option<DeviceMatrix<'_>>),
        to: DeviceMatrix<'_>,
    ) {
        let has_rows = [outputs.rows(), to.rows()] == [routes.rows(), routes.tokens];
        let has_biases =
            biases.is_none_or(|of| of.shape() == [dimension(routes.count), to.columns]);
        assert!(has_rows && has_biases && outputs.columns == to.columns, "the shapes agree");
        let biases = biases.unwrap_or_default();
        self.launch("exact_sum_experts", strips(to), &[&outputs, &routes.argument(), &biases, &to]);
    }
}
