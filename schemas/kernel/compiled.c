/* The functions of reference.py in C, for usual input only. That file documents them.
 *
 * Layouts are trusted; bytes and data are not. A null result without an exception means that the
 * input is left to fastavro. Recursion follows the layout, which has no cycles, or DEPTH_MAX.
 */

#define Py_LIMITED_API 0x030B0000
#include <Python.h>
#include <math.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>

typedef uint8_t u8;
typedef uint64_t u64;
typedef int64_t i64;

/* `Kind` */
enum { OTHER, NONE, BOOLEAN, INT, LONG, DOUBLE, STRING, BYTES, ENUM, ARRAY, MAP, UNION, RECORD };
enum { WHOLE_RECORD = RECORD + 1, FIXED, CONVERTED };

static inline PyObject *item(PyObject *tuple, i64 index) { return PyTuple_GetItem(tuple, index); }
static inline long kind_of(PyObject *node) { return PyLong_AsLong(item(node, 0)); }

/* Errors that Python will raise in its own words are dropped, but no lack of memory or signal. */
static PyObject *give_up(void) {
    if (PyErr_Occurred() &&
        (PyErr_ExceptionMatches(PyExc_MemoryError) || !PyErr_ExceptionMatches(PyExc_Exception)))
        return NULL;
    PyErr_Clear();
    return Py_NewRef(Py_None);
}

/* Reading Avro. */

typedef struct {
    const u8 *at, *end;
} Input;

static inline bool get_long(Input *in, i64 *value) {
    u64 bits = 0;
    for (int shift = 0; shift < 64 && in->at < in->end; shift += 7) {
        u8 byte = *in->at++;
        if (shift == 63 && byte > 1) return false;
        bits |= (u64)(byte & 0x7F) << shift;
        if (byte < 0x80) {
            *value = (i64)(bits >> 1 ^ -(bits & 1));
            return true;
        }
    }
    return false;
}

/* A length, or a count of items; neither can exceed the bytes that are left. */
static inline bool get_size(Input *in, i64 *size) {
    return get_long(in, size) && *size >= 0 && *size <= in->end - in->at;
}

static PyObject *get_text(Input *in, long kind) {
    i64 size;
    if (!get_size(in, &size)) return NULL;
    const char *text = (const char *)in->at;
    in->at += size;
    return kind == STRING ? PyUnicode_DecodeUTF8(text, size, NULL)
                          : PyBytes_FromStringAndSize(text, size);
}

static PyObject *get_member(Input *in, PyObject *members) {
    i64 index;
    bool is_member = get_long(in, &index) && index >= 0 && index < PyTuple_Size(members);
    return is_member ? item(members, index) : NULL;
}

static PyObject *get(Input *in, PyObject *node);

static PyObject *get_blocks(Input *in, PyObject *node, long kind) {
    PyObject *result = kind == ARRAY ? PyList_New(0) : PyDict_New();
    for (i64 count; result && get_size(in, &count);) {
        if (!count) return result;
        for (; count; count--) {
            PyObject *key = kind == MAP ? get_text(in, STRING) : NULL;
            PyObject *value = key || kind == ARRAY ? get(in, node) : NULL;
            int failed = !value || (key ? PyDict_SetItem(result, key, value)
                                        : PyList_Append(result, value));
            Py_XDECREF(key);
            Py_XDECREF(value);
            if (failed) break;
        }
        if (count) break;
    }
    Py_XDECREF(result);
    return NULL;
}

static PyObject *get_record(Input *in, PyObject *fields) {
    PyObject *record = PyDict_New();
    for (i64 index = 0, count = PyTuple_Size(fields); record && index < count; index++) {
        PyObject *field = item(fields, index), *value = get(in, item(field, 1));
        if (!value || PyDict_SetItem(record, item(field, 0), value)) Py_CLEAR(record);
        Py_XDECREF(value);
    }
    return record;
}

static PyObject *get(Input *in, PyObject *node) {
    long kind = kind_of(node);
    i64 number;
    switch (kind) {
    case NONE: return Py_NewRef(Py_None);
    case BOOLEAN: return in->at < in->end && *in->at < 2 ? PyBool_FromLong(*in->at++) : NULL;
    case INT:
    case LONG: return get_long(in, &number) ? PyLong_FromLongLong(number) : NULL;
    case DOUBLE: {
        if (in->end - in->at < 8) return NULL;
        u64 bits = 0;
        for (int index = 0; index < 8; index++) bits |= (u64)*in->at++ << 8 * index;
        double value;
        memcpy(&value, &bits, 8);
        return PyFloat_FromDouble(value);
    }
    case STRING:
    case BYTES: return get_text(in, kind);
    case ENUM: return Py_XNewRef(get_member(in, item(node, 1)));
    case ARRAY:
    case MAP: return get_blocks(in, item(node, 1), kind);
    case UNION: return (node = get_member(in, item(node, 1))) ? get(in, node) : NULL;
    case FIXED: {
        if ((number = PyLong_AsLongLong(item(node, 1))) > in->end - in->at) return NULL;
        in->at += number;
        return PyBytes_FromStringAndSize((const char *)in->at - number, number);
    }
    case CONVERTED: {
        PyObject *stored = get(in, item(node, 1));
        PyObject *value = stored ? PyObject_CallFunctionObjArgs(item(node, 2), stored, NULL) : NULL;
        Py_XDECREF(stored);
        return value;
    }
    case WHOLE_RECORD:
    case RECORD: return get_record(in, item(node, 1));
    }
    return NULL;
}

static PyObject *read_datum(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    char *data;
    Py_ssize_t size, start;
    if (count != 3 || PyBytes_AsStringAndSize(args[1], &data, &size) ||
        (start = PyLong_AsSsize_t(args[2])) < 0 || start > size)
        return give_up();
    Input in = {(const u8 *)data + start, (const u8 *)data + size};
    PyObject *datum = get(&in, item(args[0], 0));
    return datum ? Py_BuildValue("Nn", datum, (Py_ssize_t)(in.at - (const u8 *)data)) : give_up();
}

enum { HEADER_BYTES = 10 };

static PyObject *read_event(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    char *data;
    Py_ssize_t size;
    if (count != 2 || PyBytes_AsStringAndSize(args[1], &data, &size) || size < HEADER_BYTES)
        return give_up();
    PyObject *header = PyBytes_FromStringAndSize(data, HEADER_BYTES);
    PyObject *named = header ? PyDict_GetItemWithError(args[0], header) : NULL;
    Py_XDECREF(header);
    if (!named) return give_up();
    Input in = {(const u8 *)data + HEADER_BYTES, (const u8 *)data + size};
    PyObject *datum = get(&in, item(item(named, 1), 0));
    PyObject *event = datum && in.at == in.end ? PyTuple_Pack(2, item(named, 0), datum) : NULL;
    Py_XDECREF(datum);
    return event ? event : give_up();
}

/* Writing Avro. */

typedef struct {
    u8 *bytes;
    size_t size, capacity;
} Output;

static inline bool put_raw(Output *out, const void *bytes, size_t size) {
    if (size >= out->capacity - out->size) {
        size_t capacity = 2 * out->capacity + size + 2048;
        u8 *grown = PyMem_Realloc(out->bytes, capacity);
        if (!grown) return PyErr_NoMemory() != NULL;
        out->bytes = grown;
        out->capacity = capacity;
    }
    memcpy(out->bytes + out->size, bytes, size);
    out->size += size;
    return true;
}

static inline bool put_long(Output *out, i64 value) {
    u8 bytes[10], *at = bytes;
    u64 bits = (u64)value << 1 ^ -((u64)value >> 63);
    for (; bits >= 0x80; bits >>= 7) *at++ = (u8)(bits | 0x80);
    *at++ = (u8)bits;
    return put_raw(out, bytes, at - bytes);
}

static bool put_bytes(Output *out, PyObject *datum) {
    char *bytes;
    Py_ssize_t size;
    return !PyBytes_AsStringAndSize(datum, &bytes, &size) && put_long(out, size) &&
           put_raw(out, bytes, size);
}

/* Through a copy: otherwise Python would keep the UTF-8 of a stored document for ever. */
static bool put_string(Output *out, PyObject *datum) {
    PyObject *bytes = PyUnicode_CheckExact(datum) ? PyUnicode_AsUTF8String(datum) : NULL;
    bool is_written = bytes && put_bytes(out, bytes);
    Py_XDECREF(bytes);
    return is_written;
}

static bool put(Output *out, PyObject *node, PyObject *datum);

static bool put_array(Output *out, PyObject *node, PyObject *datum) {
    bool is_list = PyList_CheckExact(datum);
    if (!is_list && !PyTuple_CheckExact(datum)) return false;
    i64 count = is_list ? PyList_Size(datum) : PyTuple_Size(datum);
    if (count && !put_long(out, count)) return false;
    for (i64 index = 0; index < count; index++)
        if (!put(out, node, is_list ? PyList_GetItem(datum, index) : item(datum, index)))
            return false;
    return put_long(out, 0);
}

static bool put_map(Output *out, PyObject *node, PyObject *datum) {
    if (!PyDict_CheckExact(datum) || (PyDict_Size(datum) && !put_long(out, PyDict_Size(datum))))
        return false;
    PyObject *key, *value;
    for (Py_ssize_t position = 0; PyDict_Next(datum, &position, &key, &value);)
        if (!put_string(out, key) || !put(out, node, value)) return false;
    return put_long(out, 0);
}

static bool put_union(Output *out, PyObject *node, PyObject *datum) {
    PyTypeObject *types[] = {Py_TYPE(Py_None), &PyBool_Type,  &PyLong_Type, &PyFloat_Type,
                             &PyUnicode_Type,  &PyBytes_Type, &PyList_Type, &PyDict_Type};
    for (int index = 0; index < 8; index++) {
        if (Py_TYPE(datum) != types[index]) continue;
        long branch = PyLong_AsLong(item(item(node, 2), index));
        return branch >= 0 && put_long(out, branch) && put(out, item(item(node, 1), branch), datum);
    }
    return false;
}

static bool put_record(Output *out, PyObject *fields, PyObject *datum) {
    if (!PyDict_CheckExact(datum)) return false;
    for (i64 index = 0, count = PyTuple_Size(fields); index < count; index++) {
        PyObject *field = item(fields, index), *value = PyDict_GetItem(datum, item(field, 0));
        if (!value && PyTuple_Size(field) > 2) value = item(field, 2);
        if (!put(out, item(field, 1), value)) return false;
    }
    return true;
}

static bool put(Output *out, PyObject *node, PyObject *datum) {
    if (!datum) return false;
    long kind = kind_of(node);
    switch (kind) {
    case NONE: return datum == Py_None;
    case BOOLEAN: return PyBool_Check(datum) && put_raw(out, datum == Py_True ? "\1" : "", 1);
    case INT:
    case LONG: {
        int overflow = 1;
        i64 value = PyLong_CheckExact(datum) ? PyLong_AsLongLongAndOverflow(datum, &overflow) : 0;
        return !overflow && (kind == LONG || value == (int32_t)value) && put_long(out, value);
    }
    case DOUBLE: {
        if (!PyFloat_CheckExact(datum)) return false;
        double value = PyFloat_AsDouble(datum);
        u64 bits;
        u8 bytes[8];
        memcpy(&bits, &value, 8);
        for (int index = 0; index < 8; index++) bytes[index] = (u8)(bits >> 8 * index);
        return put_raw(out, bytes, 8);
    }
    case STRING: return put_string(out, datum);
    case BYTES: return PyBytes_CheckExact(datum) && put_bytes(out, datum);
    case ENUM: {
        PyObject *index = PyUnicode_CheckExact(datum) ? PyDict_GetItem(item(node, 2), datum) : NULL;
        return index && put_long(out, PyLong_AsLong(index));
    }
    case ARRAY: return put_array(out, item(node, 1), datum);
    case MAP: return put_map(out, item(node, 1), datum);
    case UNION: return put_union(out, node, datum);
    case RECORD: return put_record(out, item(node, 1), datum);
    case WHOLE_RECORD:
        return PyDict_CheckExact(datum) && PyDict_Size(datum) == PyTuple_Size(item(node, 1)) &&
               put_record(out, item(node, 1), datum);
    case FIXED:
        return PyBytes_CheckExact(datum) && Py_SIZE(datum) == PyLong_AsSsize_t(item(node, 1)) &&
               put_raw(out, PyBytes_AsString(datum), Py_SIZE(datum));
    case CONVERTED: {
        PyObject *stored = PyObject_CallFunctionObjArgs(item(node, 3), datum, NULL);
        bool is_written = put(out, item(node, 1), stored);
        Py_XDECREF(stored);
        return is_written;
    }
    }
    return false;
}

static PyObject *write_datum(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    char *header;
    Py_ssize_t size;
    if (count != 3 || PyBytes_AsStringAndSize(args[1], &header, &size)) return give_up();
    Output out = {NULL, 0, 0};
    bool is_written = put_raw(&out, header, size) && put(&out, item(args[0], 0), args[2]);
    PyObject *result =
        is_written ? PyBytes_FromStringAndSize((const char *)out.bytes, out.size) : give_up();
    PyMem_Free(out.bytes);
    return result;
}

/* Scanning JSON. The text ends with a zero byte, which no rule accepts. Each function returns the
 * end of what it has passed, or null. */

enum { DEPTH_MAX = 64, DIGITS_MAX = 15, INTEGER_DIGITS_MAX = 18 };

static inline bool is_digit(u8 byte) { return byte >= '0' && byte <= '9'; }
static inline bool is_hex(u8 byte) { return is_digit(byte) || (u8)((byte | 0x20) - 'a') < 6; }

static inline const u8 *pass_space(const u8 *at) {
    while (*at <= ' ' && (*at == ' ' || *at == '\n' || *at == '\r' || *at == '\t')) at++;
    return at;
}

static inline const u8 *pass_string(const u8 *at) {
    if (*at++ != '"') return NULL;
    for (;; at++) {
        while (*at > '"' && *at != '\\') at++;
        if (*at == '"') return at + 1;
        if (*at < ' ') return NULL;
        if (*at != '\\') continue;
        if (*++at == 'u') {
            if (!is_hex(at[1]) || !is_hex(at[2]) || !is_hex(at[3]) || !is_hex(at[4])) return NULL;
            if ((at[1] | 0x20) == 'd' && at[2] >= '8') return NULL;
            at += 4;
        } else if (!*at || !strchr("\"\\/bfnrt", *at)) {
            return NULL;
        }
    }
}

static inline const u8 *pass_number(const u8 *at) {
    bool is_negative = *at == '-';
    const u8 *first = at += is_negative;
    while (is_digit(*at)) at++;
    if (at == first || (*first == '0' && at - first > 1)) return NULL;
    if (*at != '.')
        return at - first > INTEGER_DIGITS_MAX || (is_negative && *first == '0') ? NULL : at;
    if (at - first > DIGITS_MAX || !strncmp((const char *)first, "0.0000", 6) || !is_digit(*++at))
        return NULL;
    while (is_digit(*at)) at++;
    return at;
}

static const u8 *pass_value(const u8 *at, int depth) {
    switch (*at) {
    case '"': return pass_string(at);
    case 't': return strncmp((const char *)at, "true", 4) ? NULL : at + 4;
    case 'f': return strncmp((const char *)at, "false", 5) ? NULL : at + 5;
    case 'n': return strncmp((const char *)at, "null", 4) ? NULL : at + 4;
    case '{':
    case '[': break;
    default: return pass_number(at);
    }
    u8 closing = *at + 2;
    if (depth == DEPTH_MAX) return NULL;
    at = pass_space(at + 1);
    if (*at == closing) return at + 1;
    for (;; at = pass_space(at + 1)) {
        if (closing == '}') {
            if (!(at = pass_string(at)) || *(at = pass_space(at)) != ':') return NULL;
            at = pass_space(at + 1);
        }
        if (!(at = pass_value(at, depth + 1))) return NULL;
        if (*(at = pass_space(at)) != ',') return *at == closing ? at + 1 : NULL;
    }
}

static PyObject *is_plain_object(PyObject *module, PyObject *text) {
    char *bytes;
    Py_ssize_t size;
    if (PyBytes_AsStringAndSize(text, &bytes, &size)) return NULL;
    const u8 *at = pass_space((const u8 *)bytes);
    return PyBool_FromLong(*at == '{' && (at = pass_value(at, 0)) &&
                           pass_space(at) == (const u8 *)bytes + size);
}

enum { LONG_DIGITS = 19 };

/* So many digits in a row cover one of every so many bytes, so most bytes are passed over. */
static PyObject *has_long_number(PyObject *module, PyObject *text) {
    char *bytes;
    Py_ssize_t size;
    if (PyBytes_AsStringAndSize(text, &bytes, &size)) return NULL;
    for (Py_ssize_t start = 0; start + LONG_DIGITS <= size;) {
        Py_ssize_t at = start + LONG_DIGITS;
        while (at > start && is_digit(bytes[at - 1])) at--;
        if (at == start) return Py_NewRef(Py_True);
        start = at;
    }
    return Py_NewRef(Py_False);
}

/* Writing JSON. No Python code runs meanwhile, so borrowed references stay valid. */

static inline bool dump_byte(Output *out, char byte) { return put_raw(out, &byte, 1); }

static bool dump_escape(Output *out, u8 byte) {
    static const char named[] = "\"\\\b\f\n\r\t", names[] = "\"\\bfnrt", hex[] = "0123456789abcdef";
    const char *name = memchr(named, byte, sizeof named - 1);
    if (name) return dump_byte(out, '\\') && dump_byte(out, names[name - named]);
    return put_raw(out, "\\u00", 4) && dump_byte(out, hex[byte >> 4]) &&
           dump_byte(out, hex[byte & 15]);
}

static bool dump_string(Output *out, PyObject *string) {
    Py_ssize_t size;
    const char *text = PyUnicode_CheckExact(string) ? PyUnicode_AsUTF8AndSize(string, &size) : NULL;
    if (!text || !dump_byte(out, '"')) return false;
    for (const u8 *at = (const u8 *)text, *end = at + size;; at++) {
        const u8 *start = at;
        while (*at >= ' ' && *at != '"' && *at != '\\') at++; /* a zero byte follows the text */
        if (!put_raw(out, start, at - start)) return false;
        if (at == end) return dump_byte(out, '"');
        if (!dump_escape(out, *at)) return false;
    }
}

static bool dump_integer(Output *out, PyObject *integer) {
    int overflow;
    i64 value = PyLong_AsLongLongAndOverflow(integer, &overflow);
    char digits[20], *end = digits + sizeof digits, *at = end;
    u64 rest = value < 0 ? -(u64)value : (u64)value;
    do *--at = (char)('0' + rest % 10);
    while (rest /= 10);
    if (value < 0) *--at = '-';
    return !overflow && put_raw(out, at, end - at);
}

/* By the routine behind `repr`, which `json` calls. */
static bool dump_float(Output *out, double value) {
    char *text = isfinite(value) ? PyOS_double_to_string(value, 'r', 0, Py_DTSF_ADD_DOT_0, NULL)
                                 : NULL;
    bool is_written = text && put_raw(out, text, strlen(text));
    PyMem_Free(text);
    return is_written;
}

static bool dump(Output *out, PyObject *value, int depth);

static bool dump_object(Output *out, PyObject *object, int depth) {
    if (!dump_byte(out, '{')) return false;
    PyObject *key, *value;
    for (Py_ssize_t position = 0, index = 0; PyDict_Next(object, &position, &key, &value); index++)
        if ((index && !dump_byte(out, ',')) || !dump_string(out, key) || !dump_byte(out, ':') ||
            !dump(out, value, depth))
            return false;
    return dump_byte(out, '}');
}

static bool dump_array(Output *out, PyObject *array, int depth) {
    if (!dump_byte(out, '[')) return false;
    bool is_list = PyList_CheckExact(array);
    i64 count = is_list ? PyList_Size(array) : PyTuple_Size(array);
    for (i64 index = 0; index < count; index++)
        if ((index && !dump_byte(out, ',')) ||
            !dump(out, is_list ? PyList_GetItem(array, index) : item(array, index), depth))
            return false;
    return dump_byte(out, ']');
}

static bool dump(Output *out, PyObject *value, int depth) {
    if (value == Py_None) return put_raw(out, "null", 4);
    if (value == Py_True) return put_raw(out, "true", 4);
    if (value == Py_False) return put_raw(out, "false", 5);
    if (PyUnicode_CheckExact(value)) return dump_string(out, value);
    if (PyLong_CheckExact(value)) return dump_integer(out, value);
    if (PyFloat_CheckExact(value)) return dump_float(out, PyFloat_AsDouble(value));
    if (depth == DEPTH_MAX) return false;
    if (PyDict_CheckExact(value)) return dump_object(out, value, depth + 1);
    bool is_array = PyList_CheckExact(value) || PyTuple_CheckExact(value);
    return is_array && dump_array(out, value, depth + 1);
}

static PyObject *dump_plain(PyObject *module, PyObject *value) {
    Output out = {NULL, 0, 0};
    PyObject *text = dump(&out, value, 0)
                         ? PyUnicode_DecodeUTF8((const char *)out.bytes, out.size, NULL)
                         : give_up();
    PyMem_Free(out.bytes);
    return text;
}

/* Hashing a key. */

static inline uint32_t little_endian(const u8 *bytes, i64 size) {
    uint32_t word = 0;
    for (i64 index = 0; index < size; index++) word |= (uint32_t)bytes[index] << 8 * index;
    return word;
}

static PyObject *murmur2(PyObject *module, PyObject *key) {
    const uint32_t m = 0x5BD1E995;
    char *bytes;
    Py_ssize_t left;
    if (PyBytes_AsStringAndSize(key, &bytes, &left)) return NULL;
    const u8 *at = (const u8 *)bytes;
    uint32_t h = 0x9747B28C ^ (uint32_t)left;
    for (; left >= 4; at += 4, left -= 4) {
        uint32_t k = little_endian(at, 4) * m;
        h = h * m ^ (k ^ k >> 24) * m;
    }
    if (left) h = (h ^ little_endian(at, left)) * m;
    h = (h ^ h >> 13) * m;
    return PyLong_FromUnsignedLong(h ^ h >> 15);
}

static PyMethodDef functions[] = {
    {"dump_plain", dump_plain, METH_O, NULL},
    {"has_long_number", has_long_number, METH_O, NULL},
    {"is_plain_object", is_plain_object, METH_O, NULL},
    {"murmur2", murmur2, METH_O, NULL},
    {"read", (PyCFunction)(void (*)(void))read_datum, METH_FASTCALL, NULL},
    {"read_usual", (PyCFunction)(void (*)(void))read_datum, METH_FASTCALL, NULL},
    {"read_event", (PyCFunction)(void (*)(void))read_event, METH_FASTCALL, NULL},
    {"write", (PyCFunction)(void (*)(void))write_datum, METH_FASTCALL, NULL},
    {"write_usual", (PyCFunction)(void (*)(void))write_datum, METH_FASTCALL, NULL},
    {NULL, NULL, 0, NULL},
};

static PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, .m_name = "compiled", .m_methods = functions};

PyMODINIT_FUNC PyInit_compiled(void) { return PyModuleDef_Init(&definition); }
