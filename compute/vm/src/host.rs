//! Connects the interpreter to the host functions, the fuel meter and the memory limit.

use wasmi::errors::{LimiterError, MemoryError, TableError};
use wasmi::{
    AsContextMut, Caller, Engine, Error, Linker, Memory, ResourceLimiter, StoreContextMut, Val,
};

use crate::call::{Call, Process};
use crate::ending::Interrupted;
use crate::failure::Halt;
use crate::fuel::Meter;
use crate::imports::{Arguments, IMPORTS, Import};
use crate::limits::{TABLE_ELEMENTS_MAX, TABLES_MAX};

/// The data of the interpreter's store.
pub(crate) struct Host<'a> {
    pub(crate) process: Process,
    pub(crate) meter: Meter<'a>,
    /// The linear memory, once the module has been instantiated.
    pub(crate) memory: Option<Memory>,
    /// The reason why the host stopped the guest. It takes precedence over the interpreter's error.
    pub(crate) halt: Option<Halt>,
    /// The interpreter's fuel when the meter was last brought up to date.
    allowance: u64,
}

impl<'a> Host<'a> {
    pub(crate) fn new(process: Process, meter: Meter<'a>) -> Self {
        Self { process, meter, memory: None, halt: None, allowance: 0 }
    }

    /// Stops the guest, to which the interpreter would otherwise report a failed allocation.
    fn out_of_memory(&mut self) -> Result<(), LimiterError> {
        self.halt = Some(Interrupted::HostOutOfMemory.into());
        Err(LimiterError::ResourceLimiterDeniedAllocation)
    }
}

pub(crate) fn linker<'a>(engine: &Engine) -> Linker<Host<'a>> {
    let mut linker = Linker::new(engine);
    for import in IMPORTS {
        let function = move |mut caller: Caller<'_, Host<'_>>, values: &[Val], out: &mut [Val]| {
            let errno = invoke(&mut caller, import, values).map_err(|halt| {
                caller.data_mut().halt = Some(halt);
                Error::new("the host stopped the guest")
            })?;
            out.fill(Val::I32(errno));
            Ok(())
        };
        linker
            .func_new(import.module, import.name, import.signature(), function)
            .expect("the names of the imports are distinct");
    }
    linker
}

/// Charges the fuel that the interpreter has used since the last call of this function or `refuel`.
pub(crate) fn charge_interpreter(mut store: StoreContextMut<'_, Host<'_>>) -> Result<(), Halt> {
    let left = store.get_fuel().expect("fuel metering is enabled");
    let host = store.data_mut();
    let used = std::mem::replace(&mut host.allowance, left) - left;
    host.meter.charge(used)
}

/// Gives the interpreter the fuel for the rest of the slice, and at least `required`.
pub(crate) fn refuel(mut store: StoreContextMut<'_, Host<'_>>, required: u64) -> Result<(), Halt> {
    let allowance = store.data_mut().meter.allowance(required)?;
    store.data_mut().allowance = allowance;
    store.set_fuel(allowance).expect("fuel metering is enabled");
    Ok(())
}

fn invoke(caller: &mut Caller<'_, Host<'_>>, import: &Import, values: &[Val]) -> Result<i32, Halt> {
    charge_interpreter(caller.as_context_mut())?;
    let mut arguments = Arguments::default();
    for (argument, value) in arguments.iter_mut().zip(values) {
        *argument = value.i32().map(i64::from).or(value.i64()).unwrap_or(0).cast_unsigned();
    }
    let memory = caller.data().memory.expect("no guest code runs during instantiation");
    let (memory, host) = memory.data_and_store_mut(&mut *caller);
    let errno =
        import.invoke(&mut Call::new(memory, &mut host.process, &mut host.meter), arguments)?;
    refuel(caller.as_context_mut(), 0)?;
    Ok(errno)
}

// A growth instruction is retried if a slice ends at it, so the two checks must have no effects.
impl ResourceLimiter for Host<'_> {
    fn memory_growing(
        &mut self,
        _: usize,
        desired: usize,
        _: Option<usize>,
    ) -> Result<bool, LimiterError> {
        Ok(self.process.has_room_for(desired as u64))
    }

    fn table_growing(
        &mut self,
        _: usize,
        desired: usize,
        _: Option<usize>,
    ) -> Result<bool, LimiterError> {
        Ok(desired <= TABLE_ELEMENTS_MAX)
    }

    fn memory_grow_failed(&mut self, error: &MemoryError) -> Result<(), LimiterError> {
        if matches!(error, MemoryError::OutOfSystemMemory) { self.out_of_memory() } else { Ok(()) }
    }

    fn table_grow_failed(&mut self, error: &TableError) -> Result<(), LimiterError> {
        if matches!(error, TableError::OutOfSystemMemory) { self.out_of_memory() } else { Ok(()) }
    }

    fn instances(&self) -> usize {
        1
    }

    fn tables(&self) -> usize {
        TABLES_MAX
    }

    fn memories(&self) -> usize {
        1
    }
}
