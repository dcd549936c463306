// Converts between keys and the strings that stand for them. `Key` describes the form.

import { isUtf8 } from "node:buffer";
import { isUint8Array } from "node:util/types";
import { describe } from "./arguments.ts";
import type { Key } from "./types.ts";

const ESCAPE_BASE = 0xdc00;
const ESCAPED = /^[\p{ASCII}\udc80-\udcff]*$/u;

/** Checks a key or an id. Bytes are copied, because the caller may reuse its buffer before the request is sent. */
export function encode(name: string, key: unknown): Key {
    if (typeof key !== "string") {
        if (isUint8Array(key)) return Buffer.from(key);
        throw new TypeError(`${name} must be a string or a Uint8Array, not ${describe(key)}`);
    }
    if (key.isWellFormed()) return key;
    // Latin-1 keeps the low byte of each character.
    if (ESCAPED.test(key)) return Buffer.from(key, "latin1");
    // UTF-8 would replace the surrogate, and so merge different keys.
    throw new RangeError(`${name} has a lone surrogate; was it cut in the middle of a character?`);
}

/** The string for some bytes of a buffer. */
export function decode(bytes: Buffer, start?: number, end?: number): string {
    const text = bytes.toString("utf8", start, end);
    if (!text.includes("\ufffd") || isUtf8(bytes.subarray(start, end))) return text;
    const escaped = (byte: string): string => String.fromCharCode(ESCAPE_BASE + byte.charCodeAt(0));
    return bytes.toString("latin1", start, end).replace(/[\x80-\xff]/g, escaped);
}
