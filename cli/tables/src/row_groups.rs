//! Splits a large Parquet file into smaller ones, by copying its row groups without decoding them.

use crate::{TEXT_BYTES_MAX, TableError};
use parquet::{
    column::writer::ColumnCloseResult,
    file::{
        metadata::{ParquetMetaData, ParquetMetaDataReader},
        writer::SerializedFileWriter,
    },
};
use std::{fs::File, sync::Arc};

#[derive(Debug)]
pub struct RowGroups {
    file: File,
    metadata: ParquetMetaData,
    next: usize,
}

impl RowGroups {
    /// Reads the footer of a Parquet file.
    ///
    /// # Errors
    /// Fails if the file is of another format or damaged.
    pub fn open(file: File) -> Result<Self, TableError> {
        let metadata =
            ParquetMetaDataReader::new().parse_and_finish(&file).map_err(TableError::unreadable)?;
        Ok(Self { file, metadata, next: 0 })
    }

    /// Returns the size of all pages after decompression, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.metadata
            .row_groups()
            .iter()
            .fold(0, |sum, group| sum.saturating_add(group.total_byte_size() as u64))
    }

    /// Returns a Parquet file of the next row groups, and its number of rows. They have at least `bytes_min`
    /// bytes after decompression, unless they are the last ones.
    ///
    /// # Errors
    /// Fails if the file is damaged or a row group is too large.
    pub fn next_part(&mut self, bytes_min: u64) -> Result<Option<(Vec<u8>, usize)>, TableError> {
        let (rest, mut bytes) = (&self.metadata.row_groups()[self.next..], 0_u64);
        let fits = rest.iter().take_while(|group| {
            let stored = group
                .columns()
                .iter()
                .fold(0_u64, |sum, of| sum.saturating_add(of.compressed_size() as u64));
            let has_room = bytes < bytes_min;
            bytes = if has_room {
                bytes.saturating_add(stored.max(group.total_byte_size() as u64))
            } else {
                bytes
            };
            has_room
        });
        let groups = &rest[..fits.count()];
        if bytes > TEXT_BYTES_MAX {
            return Err(TableError::general(format!(
                "a row group has more than {} MiB: write the file with a smaller row_group_size",
                TEXT_BYTES_MAX >> 20
            )));
        }
        self.next += groups.len();
        let copy = || -> parquet::errors::Result<(Vec<u8>, usize)> {
            let schema = self.metadata.file_metadata().schema_descr().root_schema_ptr();
            let mut writer = SerializedFileWriter::new(Vec::new(), schema, Arc::default())?;
            self.metadata
                .file_metadata()
                .key_value_metadata()
                .into_iter()
                .flatten()
                .for_each(|pair| writer.append_key_value_metadata(pair.clone()));
            for group in groups {
                let mut columns = writer.next_row_group()?;
                for column in group.columns() {
                    let (bytes_written, rows_written) =
                        (column.compressed_size() as u64, group.num_rows() as u64);
                    let result = ColumnCloseResult {
                        bytes_written,
                        rows_written,
                        metadata: column.clone(),
                        bloom_filter: None,
                        column_index: None,
                        offset_index: None,
                    };
                    columns.append_column(&self.file, result)?;
                }
                columns.close()?;
            }
            Ok((
                writer.into_inner()?,
                groups.iter().map(|group| group.num_rows() as u32 as usize).sum(),
            ))
        };
        (!groups.is_empty()).then(copy).transpose().map_err(TableError::unreadable)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::JsonRows;
    use parquet::{
        data_type::{ByteArray, ByteArrayType},
        schema::parser::parse_message_type,
    };
    use std::io::Write;

    #[test]
    fn the_parts_have_the_rows_of_the_file() {
        let schema =
            Arc::new(parse_message_type("message m { required binary text (STRING); }").unwrap());
        let mut writer = SerializedFileWriter::new(Vec::new(), schema, Arc::default()).unwrap();
        for group in 0..5 {
            let mut columns = writer.next_row_group().unwrap();
            let mut column = columns.next_column().unwrap().unwrap();
            let texts: Vec<ByteArray> =
                (0..3).map(|row| format!("row {row} of {group}").as_str().into()).collect();
            column.typed::<ByteArrayType>().write_batch(&texts, None, None).unwrap();
            column.close().unwrap();
            columns.close().unwrap();
        }
        let (bytes, mut file) = (writer.into_inner().unwrap(), tempfile::tempfile().unwrap());
        file.write_all(&bytes).unwrap();
        let mut groups = RowGroups::open(file).unwrap();
        let (size, mut lines, mut counts) = (groups.bytes() * 2 / 5, String::new(), Vec::new());
        while let Some((part, rows)) = groups.next_part(size).unwrap() {
            lines += &JsonRows::of(&part).unwrap().lines;
            counts.push(rows);
        }
        assert_eq!((lines, counts), (JsonRows::of(&bytes).unwrap().lines, vec![6, 6, 3]));
    }
}
