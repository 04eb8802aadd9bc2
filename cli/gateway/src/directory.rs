//! The layout of a gateway's data directory, and the locks with which its commands and its service share it.

use crate::{
    limits::DAY_MS,
    settings::{GatewaySettings, VERSION},
    status::{GatewayStatus, ModelStatus},
    usage::{DayUsage, now_ms},
};
use matrixai_client::{Error, ErrorKind, Result};
use matrixai_infer::FleetStatus;
use matrixai_protocol::sha256;
use matrixai_server::{RecordDirectory, Survives};
use std::{
    fs::{File, TryLockError},
    io,
    path::{Path, PathBuf},
};

pub(crate) const SETTINGS: &str = "gateway.json";
pub(crate) const STATUS: &str = "status.json";
/// The file that a command locks while it changes the settings or looks for a running service.
const COMMAND_LOCK: &str = "command.lock";
/// The file that holds space for the settings, and the bytes by which it is larger than they are.
const RESERVE: &str = "reserve";
const RESERVE_BYTES: usize = 64 << 10;
const SERVICE_LOCK: &str = "service.lock";
const PROBE: &str = "probe";

#[derive(Debug, Clone)]
pub struct GatewayDirectory {
    pub(crate) records: RecordDirectory,
}

impl GatewayDirectory {
    /// Refers to a directory, which need not exist yet.
    #[must_use]
    pub fn new(path: &Path) -> Self {
        Self { records: RecordDirectory::new(path.into(), |_| ()) }
    }

    pub(crate) fn settings_path(&self) -> PathBuf {
        self.records.path().join(SETTINGS)
    }

    pub(crate) fn usage(&self) -> RecordDirectory {
        self.records.child("usage")
    }

    pub(crate) fn of_key(&self, name: &str) -> RecordDirectory {
        self.records.child("keys").child(name)
    }

    /// Returns the directory of a model's fleet. It outlives the model's entry, so that adding the model
    /// again does not grant the day's budget again.
    pub(crate) fn of_model(&self, name: &str) -> RecordDirectory {
        self.records.child("models").child(&hex::encode(&sha256(&[name.as_bytes()])[..12]))
    }

    /// Reads the settings, or returns `None` if the directory has none.
    ///
    /// # Errors
    /// Fails if the file is unreadable, invalid or from a later release.
    pub fn settings(&self) -> Result<Option<GatewaySettings>> {
        #[derive(serde::Deserialize)]
        struct Versioned {
            version: u32,
        }
        let path = self.settings_path();
        if self
            .records
            .read_json::<Versioned>(SETTINGS)
            .map_err(failed)?
            .is_some_and(|of| of.version > VERSION)
        {
            return Err(Error::new(
                ErrorKind::Local,
                format!("{} is from a later release of MatrixAI", path.display()),
            ));
        }
        let settings: Option<GatewaySettings> = self.records.read_json(SETTINGS).map_err(failed)?;
        settings
            .iter()
            .try_for_each(GatewaySettings::validate)
            .map_err(|error| error.context(path.display()))?;
        Ok(settings)
    }

    /// Reads the settings of a gateway that must exist.
    ///
    /// # Errors
    /// Fails like [`Self::settings`], and if there are none.
    pub fn existing_settings(&self) -> Result<GatewaySettings> {
        self.settings()?.ok_or_else(|| {
            Error::usage(format!(
                "{} is not the directory of a gateway",
                self.records.path().display()
            ))
            .with_hint(": `matrixai gateway`, `gateway add` and `gateway key add` create one")
        })
    }

    /// Changes the settings atomically, and creates the directory if necessary.
    ///
    /// # Errors
    /// Fails if `change` does, or if the result is invalid or cannot be saved. Nothing has changed then.
    pub fn change<T>(&self, change: impl FnOnce(&mut GatewaySettings) -> Result<T>) -> Result<T> {
        let _lock = self.lock_commands()?;
        let earlier = self.settings()?;
        let mut settings =
            GatewaySettings { version: VERSION, ..earlier.clone().unwrap_or_default() };
        let result = change(&mut settings)?;
        settings.validate()?;
        if earlier.as_ref() != Some(&settings) {
            self.save(&settings).map_err(failed)?;
        }
        Ok(result)
    }

    /// Writes the settings, and keeps space for the next write, so that a key can be revoked on a full disk.
    fn save(&self, settings: &GatewaySettings) -> io::Result<()> {
        let json = serde_json::to_vec_pretty(settings)?;
        let write = || self.records.put(SETTINGS, &json, Survives::PowerLoss);
        let written = write().or_else(|_| self.records.remove(RESERVE).and_then(|()| write()));
        self.records.remove(RESERVE).ok();
        self.records.put(RESERVE, &vec![b' '; json.len() + RESERVE_BYTES], Survives::Kill).ok();
        written
    }

    fn lock_commands(&self) -> Result<File> {
        self.records
            .lock_file(COMMAND_LOCK)
            .and_then(|file| file.lock().map(|()| file))
            .map_err(failed)
    }

    /// Claims the directory for a service until the file is closed, or returns `None` if one is running.
    pub(crate) fn lock_service(&self) -> Result<Option<File>> {
        let _commands = self.lock_commands()?;
        self.try_service_lock()
    }

    fn try_service_lock(&self) -> Result<Option<File>> {
        let file = self.records.lock_file(SERVICE_LOCK).map_err(failed)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }

    /// Returns the state that the running gateway has last written. Without one, it has the spending that
    /// each model has saved.
    ///
    /// # Errors
    /// Fails if the directory is unreadable.
    pub fn status(&self, settings: &GatewaySettings) -> Result<GatewayStatus> {
        let commands = self.lock_commands()?;
        let is_running = self.try_service_lock()?.is_none();
        let probe =
            self.records.put(PROBE, b" ", Survives::Kill).and_then(|()| self.records.remove(PROBE));
        drop(commands);
        if is_running {
            let written: Option<GatewayStatus> = self.records.read_json(STATUS).map_err(failed)?;
            let starting =
                || GatewayStatus { base_url: Some(String::new()), ..GatewayStatus::default() };
            let mut status = written.unwrap_or_else(starting);
            // A gateway cannot write that it cannot write.
            if let Err(error) = probe {
                status.storage_failure =
                    Some(format!("The gateway {error}. The states above may be outdated."));
            }
            return Ok(status);
        }
        let models = settings.models.iter().map(|model| {
            let (name, added_ms) = (model.options.name.clone(), model.added_ms);
            let fleet = model
                .rental
                .as_ref()
                .and_then(|_| FleetStatus::saved_in(&self.of_model(&name), now_ms()));
            (name, ModelStatus { added_ms, fleet, ..ModelStatus::default() })
        });
        Ok(GatewayStatus { models: models.collect(), ..GatewayStatus::default() })
    }

    /// Reads the usage of the last days, newest first.
    ///
    /// # Errors
    /// Fails if a file is unreadable.
    pub fn recent_usage(&self, days: u64) -> Result<Vec<DayUsage>> {
        let today = now_ms() / DAY_MS;
        (0..days.min(today))
            .map(|age| DayUsage::read(&self.usage(), today - age).map_err(failed))
            .collect()
    }
}

pub(crate) fn failed(error: io::Error) -> Error {
    Error::new(ErrorKind::Local, error.to_string())
}
