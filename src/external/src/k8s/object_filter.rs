//! Rewrites a list or a watch stream while it arrives, so that no object in it can make it fail.
//!
//! The client decodes a whole page or event at once. The filter holds one object at a time, truncates it
//! if it is [oversized](super::oversized), and replaces the times that cannot be decoded.

use std::mem;

use super::{limits::Structure, oversized};

/// Limit on one object as JSON. etcd stores up to 1.5 MiB, and `<` takes six bytes in JSON.
pub(super) const MAX_OBJECT_BYTES: usize = 12 << 20;

/// An object, or the text between two objects, exceeds [`MAX_OBJECT_BYTES`].
#[derive(Debug)]
pub(super) struct TooLarge;

/// The state of one response.
pub(super) struct ObjectFilter {
    is_stream: bool,
    /// The response outside its objects.
    envelope: Structure,
    /// The part of the current object that has arrived, without whitespace. Empty between objects.
    json: Vec<u8>,
    object: Structure,
    /// The offset in `json` of the latest string's first character.
    string_start: usize,
    /// The number of bytes since the end of the previous object.
    received: usize,
}

impl ObjectFilter {
    pub(super) fn new(is_stream: bool) -> Self {
        Self {
            is_stream,
            envelope: Structure::default(),
            json: Vec::new(),
            object: Structure::default(),
            string_start: 0,
            received: 0,
        }
    }

    /// Takes the next chunk of the response, and returns the bytes that are ready for the client.
    pub(super) fn filter(&mut self, chunk: &[u8]) -> Result<Vec<u8>, TooLarge> {
        let mut output = Vec::new();
        for &byte in chunk {
            self.received += 1;
            if self.received > MAX_OBJECT_BYTES {
                return Err(TooLarge);
            }

            if self.json.is_empty() && !self.starts_object(byte) {
                self.envelope.push(byte);
                // A line break ends an event.
                if byte != b' ' || self.envelope.in_string {
                    output.push(byte);
                }
                continue;
            }

            self.push(byte);
            if self.object.depth == 0 {
                self.finish_object(&mut output);
            }
        }
        Ok(output)
    }

    /// Returns whether `byte` starts the object in `{"object": OBJECT}` or one in `{"items": [OBJECT]}`.
    fn starts_object(&self, byte: u8) -> bool {
        let depth = if self.is_stream { 1 } else { 2 };
        byte == b'{' && !self.envelope.in_string && self.envelope.depth == depth
    }

    fn push(&mut self, byte: u8) {
        let was_in_string = self.object.in_string;
        if !was_in_string && byte.is_ascii_whitespace() {
            return;
        }
        self.object.push(byte);

        if was_in_string
            && !self.object.in_string
            && is_extreme_time(&self.json[self.string_start..])
        {
            self.json.truncate(self.string_start);
            self.json.extend(b"1970-01-01T00:00:00Z");
        }
        self.json.push(byte);
        if !was_in_string {
            self.string_start = self.json.len();
        }
    }

    fn finish_object(&mut self, output: &mut Vec<u8>) {
        let json = mem::take(&mut self.json);
        self.received = 0;

        // Invalid JSON is passed on, so that the client reports it.
        if oversized::is_oversized(&mem::take(&mut self.object))
            && let Some(truncated) = oversized::truncate(&json)
        {
            output.extend(truncated.to_string().into_bytes());
        } else {
            output.extend(json);
        }
    }
}

/// Returns whether `text` is a time in Kubernetes' format whose year is negative or at least 9000.
///
/// The API server accepts any year, but `jiff` rejects times after 9999-12-30.
fn is_extreme_time(text: &[u8]) -> bool {
    if text.len() > 48 || !text.ends_with(b"Z") {
        return false;
    }
    let Some((date, time)) = str::from_utf8(text)
        .ok()
        .and_then(|text| text.split_once('T'))
    else {
        return false;
    };

    let year = date.rsplitn(3, '-').nth(2);
    let year = year.and_then(|year| year.parse::<i64>().ok());
    time.contains(':') && year.is_some_and(|year| !(0..9000).contains(&year))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filtered(is_stream: bool, text: &str) -> String {
        let mut filter = ObjectFilter::new(is_stream);
        let chunks = text.as_bytes().chunks(3);
        let output = chunks.flat_map(|chunk| filter.filter(chunk).unwrap());
        String::from_utf8(output.collect()).unwrap()
    }

    #[test]
    fn ordinary_responses_are_unchanged() {
        let object = r#"{"a":["} \"{\\",{}],"at":"2026-01-01T00:00:00Z"}"#;
        let list = format!(r#"{{"metadata":{{"continue":"[ {{"}},"items":[{object},{object}]}}"#);
        assert_eq!(filtered(false, &list), list);
        let events = format!("{{\"type\":\"ADDED\",\"object\":{object}}}\n").repeat(2);
        assert_eq!(filtered(true, &events), events);
    }

    #[test]
    fn extreme_times_are_replaced() {
        for year in ["9999", "10000", "-0001"] {
            let event = format!(r#"{{"object":{{"at":"{year}-12-31T23:59:59.000000Z"}}}}"#);
            assert_eq!(
                filtered(true, &event),
                r#"{"object":{"at":"1970-01-01T00:00:00Z"}}"#
            );
        }
    }

    #[test]
    fn deeply_nested_object_can_be_decoded() {
        let fields = format!("{}{{}}{}", r#"{"f:a":"#.repeat(500), "}".repeat(500));
        let event =
            format!(r#"{{"object":{{"metadata":{{"name":"a","managedFields":[{fields}]}}}}}}"#);
        let event: serde_json::Value = serde_json::from_str(&filtered(true, &event)).unwrap();
        assert_eq!(event["object"]["metadata"]["name"], "a");
    }

    #[test]
    fn claim_outlasts_the_other_volumes_of_an_oversized_pod() {
        let others = r#"{"name":"a","configMap":{"name":"a"}},"#.repeat(5000);
        let claim = r#"{"name":"b","persistentVolumeClaim":{"claimName":"database"}}"#;
        let event =
            format!(r#"{{"object":{{"metadata":{{}},"spec":{{"volumes":[{others}{claim}]}}}}}}"#);

        let truncated = filtered(true, &event);
        assert!(truncated.len() < event.len() && truncated.contains("database"));
    }

    #[test]
    fn endless_object_is_rejected() {
        let mut filter = ObjectFilter::new(true);
        filter.filter(br#"{"object":{"a":""#).unwrap();
        assert!(filter.filter(&vec![b'a'; MAX_OBJECT_BYTES]).is_err());
    }
}
