//! Undoes what editors and shells do to a configuration file: byte-order marks, UTF-16, and CR line ends.

/// The file with LF line ends, in UTF-8 if it had a byte-order mark. Other bytes stay, since comments may be in any encoding.
pub(crate) fn normalize(file: &[u8]) -> Vec<u8> {
    let mut text = match file {
        [0xEF, 0xBB, 0xBF, rest @ ..] => rest.to_vec(),
        [0xFF, 0xFE, rest @ ..] => from_utf16(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => from_utf16(rest, u16::from_be_bytes),
        _ => file.to_vec(),
    };
    // Otherwise a leading comment would swallow the whole file, password included.
    if !text.trim_ascii().contains(&b'\n') {
        text.iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
    }
    text
}

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Vec<u8> {
    let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
    String::from_utf16_lossy(&units).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_forms_read_the_same() {
        let text = "# note\nrequirepass sésame\n";
        let marked = format!("\u{feff}{text}");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| Vec::from_iter(marked.encode_utf16().flat_map(bytes));
        for file in [
            text.replace('\n', "\r").into(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
            marked.clone().into(),
        ] {
            assert_eq!(normalize(&file), text.as_bytes());
        }
    }
}
