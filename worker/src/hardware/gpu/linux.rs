//! Detects GPUs from `/sys` and `/proc`.
//!
//! NVIDIA's driver lists model names under `/proc/driver/nvidia` but not memory sizes (and the PCI
//! BAR size does not indicate them), so memory is 0 until its library reports it. AMD's driver
//! reports both.

use super::DetectedGpu;
use std::{fs, path::Path};

/// The directory in which the NVIDIA driver lists GPUs, with one subdirectory per PCI address.
pub(crate) const DRIVER_GPUS_DIR: Option<&str> = Some("/proc/driver/nvidia/gpus");
/// The PCI base class of display controllers, which is the first of the three class bytes.
const DISPLAY_CLASS: &str = "0x03";
/// The vendors whose display controllers can compute. Emulated and management controllers are
/// excluded.
const VENDORS: [(&str, &str); 3] = [("0x10de", "NVIDIA"), ("0x1002", "AMD"), ("0x8086", "Intel")];

/// Returns the GPUs in order of PCI address.
pub(crate) fn find() -> Vec<DetectedGpu> {
    find_under(Path::new("/"))
}

fn find_under(root: &Path) -> Vec<DetectedGpu> {
    let devices = root.join("sys/bus/pci/devices");
    let mut slots: Vec<_> = fs::read_dir(&devices)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.file_name())
        .collect();
    slots.sort();
    slots
        .into_iter()
        .filter_map(|slot| device(root, &devices.join(&slot), &slot.to_string_lossy()))
        .collect()
}

fn device(root: &Path, path: &Path, slot: &str) -> Option<DetectedGpu> {
    let read = |name: &str| {
        fs::read_to_string(path.join(name)).map(|text| text.trim().to_owned()).unwrap_or_default()
    };
    if !read("class").starts_with(DISPLAY_CLASS) {
        return None;
    }
    let vendor = read("vendor");
    let (_, vendor_name) = VENDORS.iter().find(|(id, _)| *id == vendor)?;
    let named = nvidia_model(root, slot)
        .or_else(|| Some(read("product_name")).filter(|name| !name.is_empty()));
    let model = named.unwrap_or_else(|| format!("{vendor_name} device {}", read("device")));
    Some(DetectedGpu { model, ram_bytes: read("mem_info_vram_total").parse().unwrap_or(0) })
}

fn nvidia_model(root: &Path, slot: &str) -> Option<String> {
    let text =
        fs::read_to_string(root.join("proc/driver/nvidia/gpus").join(slot).join("information"))
            .ok()?;
    let model = text.lines().find_map(|line| line.strip_prefix("Model:"))?.trim().to_owned();
    (!model.is_empty()).then_some(model)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn machine(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    #[test]
    fn an_nvidia_device_is_named_by_its_driver() {
        // The test's files have the format that the NVIDIA driver writes for an H100.
        let root = machine(&[
            ("sys/bus/pci/devices/0000:00:06.0/class", "0x030200\n"),
            ("sys/bus/pci/devices/0000:00:06.0/vendor", "0x10de\n"),
            ("sys/bus/pci/devices/0000:00:06.0/device", "0x2330\n"),
            (
                "proc/driver/nvidia/gpus/0000:00:06.0/information",
                "Model: \t\t NVIDIA H100 80GB HBM3\nIRQ:   \t\t 41\n",
            ),
        ]);
        assert_eq!(
            find_under(root.path()),
            [DetectedGpu { model: "NVIDIA H100 80GB HBM3".to_owned(), ram_bytes: 0 }]
        );
    }

    #[test]
    fn without_a_name_the_device_number_stands_and_emulated_screens_do_not_count() {
        let root = machine(&[
            ("sys/bus/pci/devices/0000:00:01.0/class", "0x030000"),
            ("sys/bus/pci/devices/0000:00:01.0/vendor", "0x1234"),
            ("sys/bus/pci/devices/0000:00:02.0/class", "0x030000"),
            ("sys/bus/pci/devices/0000:00:02.0/vendor", "0x1002"),
            ("sys/bus/pci/devices/0000:00:02.0/device", "0x744c"),
            ("sys/bus/pci/devices/0000:00:02.0/mem_info_vram_total", "25753026560\n"),
            ("sys/bus/pci/devices/0000:00:03.0/class", "0x020000"),
            ("sys/bus/pci/devices/0000:00:03.0/vendor", "0x8086"),
        ]);
        assert_eq!(
            find_under(root.path()),
            [DetectedGpu { model: "AMD device 0x744c".to_owned(), ram_bytes: 25_753_026_560 }]
        );
        assert_eq!(find_under(Path::new("/nonexistent")), []);
    }
}
