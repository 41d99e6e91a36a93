/* The functions of reference.py in C. That file documents them; the results are the same bytes.
 *
 * No length or count in a batch is trusted. Another thread may even change a buffer while `join`
 * calls back into Python, so headers are read once, and the pass that writes checks all again.
 * Memory: one `Batch` for each batch that is joined, and the result, whose size is measured first.
 */

#define Py_LIMITED_API 0x030B0000
// No format of an argument has a `#`: with the headers of Python 3.13, it fails on 3.11 and 3.12.
#include <Python.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>

typedef uint8_t u8;
typedef uint32_t u32;
typedef uint64_t u64;
typedef int64_t i64;

enum { HEADER_BYTES = 61, LENGTH_AT = 8, LENGTH_END = 12, CRC_AT = 17, CHECKED_AT = 21, MAGIC = 2 };
enum { CODEC_MASK = 0x07, APPEND_TIME = 0x08, TRANSACTIONAL = 0x10, CONTROL = 0x20 };
enum { KEPT, KEPT_WITH_END, RENUMBERED }; /* `Offsets` */
#define FAR ((i64)1 << 62)

/* CRC-32C. A state is a polynomial with x^0 in its highest bit, without the two inversions. */

enum { STRIPE_BYTES = 256 };
static u32 byte_tables[8][256];   /* a byte, followed by 0 to 7 zero bytes */
static u32 stripe_tables[4][256]; /* a byte of a state, followed by a stripe of zeros */
static u32 zero_powers[63];       /* the factor for 2^n zero bytes */

static u32 times_x(u32 state) { return state >> 1 ^ (-(state & 1) & 0x82F63B78); }

static u32 multiply(u32 left, u32 right) {
    u32 product = 0;
    for (; left; left <<= 1, right = times_x(right)) product ^= -(left >> 31) & right;
    return product;
}

static u32 behind_zeros(u32 state, u64 count) {
    for (int power = 0; count; power++, count >>= 1)
        if (count & 1) state = multiply(state, zero_powers[power]);
    return state;
}

static u32 update_by_tables(u32 state, const u8 *at, size_t size) {
    for (; size >= 8; at += 8, size -= 8) {
        u32 next = 0;
        for (int n = 0; n < 4; n++, state >>= 8)
            next ^= byte_tables[7 - n][at[n] ^ (u8)state] ^ byte_tables[3 - n][at[4 + n]];
        state = next;
    }
    while (size--) state = state >> 8 ^ byte_tables[0][(u8)state ^ *at++];
    return state;
}

static u32 (*update)(u32, const u8 *, size_t) = update_by_tables;

#if defined(CRC_BY_TABLES) /* lets a test reach them on any processor */
#elif defined(__x86_64__)
#include <nmmintrin.h>
#define CRC_TARGET "sse4.2"
#define HAS_INSTRUCTION __builtin_cpu_supports("sse4.2")
#define CRC_WORD(state, word) state = (u32)_mm_crc32_u64(state, word)
#elif defined(__AARCH64EL__) && (defined(__linux__) || defined(__ARM_FEATURE_CRC32))
#ifdef __clang__
#define CRC_TARGET "crc"
#else
#define CRC_TARGET "+crc"
#endif
#ifdef __ARM_FEATURE_CRC32
#define HAS_INSTRUCTION true
#else
#include <sys/auxv.h>
#define HAS_INSTRUCTION (getauxval(AT_HWCAP) & 1 << 7) /* HWCAP_CRC32 */
#endif
#define CRC_WORD(state, word) __asm__("crc32cx %w0, %w0, %x1" : "+r"(state) : "r"(word))
#endif

#ifdef CRC_TARGET
static inline u64 word_at(const u8 *at) {
    u64 word;
    memcpy(&word, at, sizeof word);
    return word;
}

static inline u32 behind_stripe(u32 state) {
    return stripe_tables[0][(u8)state] ^ stripe_tables[1][(u8)(state >> 8)] ^
           stripe_tables[2][(u8)(state >> 16)] ^ stripe_tables[3][state >> 24];
}

/* The instruction takes three cycles, and one can start in each: so three stripes at a time. */
__attribute__((target(CRC_TARGET))) static u32 update_by_instruction(u32 state, const u8 *at,
                                                                     size_t size) {
    for (; size >= 3 * STRIPE_BYTES; at += 3 * STRIPE_BYTES, size -= 3 * STRIPE_BYTES) {
        u32 second = 0, third = 0;
        for (int n = 0; n < STRIPE_BYTES; n += 8) {
            CRC_WORD(state, word_at(at + n));
            CRC_WORD(second, word_at(at + STRIPE_BYTES + n));
            CRC_WORD(third, word_at(at + 2 * STRIPE_BYTES + n));
        }
        state = behind_stripe(behind_stripe(state) ^ second) ^ third;
    }
    for (; size >= 8; at += 8, size -= 8) CRC_WORD(state, word_at(at));
    return update_by_tables(state, at, size);
}
#endif

static void prepare_crc(void) {
    zero_powers[0] = 1u << (31 - 8);
    for (int n = 1; n < 63; n++) zero_powers[n] = multiply(zero_powers[n - 1], zero_powers[n - 1]);
    for (u32 byte = 0; byte < 256; byte++) {
        for (int n = 0; n < 8; n++) byte_tables[n][byte] = behind_zeros(byte, n + 1);
        for (int n = 0; n < 4; n++)
            stripe_tables[n][byte] = behind_zeros(byte << 8 * n, STRIPE_BYTES);
    }
#ifdef CRC_TARGET
    if (HAS_INSTRUCTION) update = update_by_instruction;
#endif
}

static u32 crc_of(const u8 *at, size_t size) { return ~update(~0u, at, size); }

/* Headers and varints. */

typedef struct {
    i64 size, base_offset, next_offset, first_time_ms, last_time_ms, producer_id;
    int32_t leader_epoch, last_offset_delta, record_count;
    u32 crc;
    u8 magic, attributes;
    const u8 *records, *records_end;
} Batch;

static inline u32 get32(const u8 *at) {
    return (u32)at[0] << 24 | at[1] << 16 | at[2] << 8 | at[3];
}

static inline i64 get64(const u8 *at) { return (i64)((u64)get32(at) << 32 | get32(at + 4)); }
static inline bool is_near(i64 value) { return -FAR < value && value < FAR; }

static u8 *put(u8 *at, i64 value, int size) {
    while (size--) *at++ = (u8)((u64)value >> 8 * size);
    return at;
}

/* `at` has a whole header. Where the records end is for the caller to say. */
static inline Batch read_header(const u8 *at) {
    Batch batch = {
        .base_offset = get64(at),
        .size = LENGTH_END + (i64)(int32_t)get32(at + LENGTH_AT),
        .leader_epoch = (int32_t)get32(at + 12),
        .magic = at[16],
        .crc = get32(at + CRC_AT),
        .attributes = at[22],
        .last_offset_delta = (int32_t)get32(at + 23),
        .first_time_ms = get64(at + 27),
        .last_time_ms = get64(at + 35),
        .producer_id = get64(at + 43),
        .record_count = (int32_t)get32(at + 57),
        .records = at + HEADER_BYTES,
    };
    if (batch.size < HEADER_BYTES) batch.size = HEADER_BYTES;
    batch.next_offset = (i64)((u64)batch.base_offset + (u64)batch.last_offset_delta + 1);
    return batch;
}

static void seal_in_place(u8 *batch, i64 size) {
    put(batch + LENGTH_AT, size - LENGTH_END, 4);
    put(batch + CRC_AT, crc_of(batch + CHECKED_AT, size - CHECKED_AT), 4);
}

static inline bool get_varint(const u8 **at, const u8 *end, i64 *value) {
    u64 bits = 0;
    for (int shift = 0; shift < 64 && *at < end; shift += 7) {
        u8 byte = *(*at)++;
        bits |= (u64)(byte & 0x7F) << shift;
        if (byte < 0x80) {
            *value = (i64)(bits >> 1 ^ -(bits & 1));
            return true;
        }
    }
    return false;
}

static inline u64 zigzag(u64 value) { return value << 1 ^ -(value >> 63); }
static inline int varint_bytes(u64 bits) { return (70 - __builtin_clzll(bits | 1)) / 7; }

static inline u8 *put_varint(u8 *at, u64 bits) {
    for (; bits >= 0x80; bits >>= 7) *at++ = (u8)(bits | 0x80);
    *at++ = (u8)bits;
    return at;
}

/* Rewriting records: one pass measures, with `bytes` null, and a second one writes. */

typedef struct {
    i64 start, stop, from_offset;
    int offsets;
} Wanted;

typedef struct {
    u8 *bytes;
    i64 capacity, size, record_count, base_offset, next_offset, first_time_ms, last_time_ms;
    bool has_far_time;
} Output;

static const Output EMPTY = {.size = HEADER_BYTES};
static const char IMPOSSIBLE[] = "a record's length or offset is impossible";
static const char UNCOUNTED[] = "it holds more records than it counts";
static const char CHANGED[] = "it was changed while it was read";

/* Returns what is wrong with the batch, or null. */
static const char *add_records(Output *output, const Batch *batch, Wanted wanted) {
    Output out = *output; /* a local one stays in registers */
    const u8 *at = batch->records, *end = batch->records_end;
    i64 previous_delta = -1;
    if (!is_near(batch->base_offset)) return IMPOSSIBLE;
    for (i64 index = 0; index < batch->record_count; index++) {
        i64 length, time_delta, offset_delta;
        if (!get_varint(&at, end, &length) || length < 1 || length > end - at) return IMPOSSIBLE;
        const u8 *body = at + 1; /* the first byte is unused */
        at += length;
        if (!get_varint(&body, at, &time_delta) || !get_varint(&body, at, &offset_delta) ||
            body == at || offset_delta <= previous_delta || offset_delta > batch->last_offset_delta)
            return IMPOSSIBLE;
        previous_delta = offset_delta;
        i64 offset = batch->base_offset + offset_delta;
        if (index < wanted.start || index >= wanted.stop || offset < wanted.from_offset) continue;

        if (wanted.offsets == RENUMBERED) offset = out.record_count;
        i64 time_ms = batch->attributes & APPEND_TIME
                          ? batch->last_time_ms
                          : (i64)((u64)batch->first_time_ms + (u64)time_delta);
        if (!out.record_count++) {
            out.base_offset = offset;
            out.first_time_ms = out.last_time_ms = time_ms;
        }
        if (time_ms > out.last_time_ms) out.last_time_ms = time_ms;
        out.has_far_time |= !is_near(time_ms);
        out.next_offset = wanted.offsets == KEPT_WITH_END ? batch->next_offset : offset + 1;

        u64 time_bits = zigzag((u64)time_ms - (u64)out.first_time_ms);
        u64 offset_bits = zigzag((u64)offset - (u64)out.base_offset);
        length = 1 + varint_bytes(time_bits) + varint_bytes(offset_bits) + (at - body);
        i64 record_at = out.size;
        out.size += varint_bytes(zigzag(length)) + length;
        if (!out.bytes) continue;
        if (out.size > out.capacity) return CHANGED;
        u8 *to = put_varint(out.bytes + record_at, zigzag(length));
        *to++ = 0;
        memcpy(put_varint(put_varint(to, time_bits), offset_bits), body, at - body);
    }
    *output = out;
    return at == end ? NULL : UNCOUNTED;
}

static PyObject *value_error(const char *text) {
    PyErr_SetString(PyExc_ValueError, text);
    return NULL;
}

static void put_header(const Output *out, int leader_epoch, int codec) {
    u8 *at = put(out->bytes, out->base_offset, 8);
    at = put(at, out->size - LENGTH_END, 4);
    at = put(at, leader_epoch, 4);
    at = put(at, MAGIC, 1);
    at = put(at, 0, 4);
    at = put(at, codec, 2);
    at = put(at, out->next_offset - 1 - out->base_offset, 4);
    at = put(at, out->first_time_ms, 8);
    at = put(at, out->last_time_ms, 8);
    memset(at, 0xFF, 14); /* no producer id, epoch or sequence */
    put(at + 14, out->record_count, 4);
    if (!codec) seal_in_place(out->bytes, out->size);
}

static PyObject *assemble(const Batch *batches, i64 count, Wanted wanted, int codec, i64 size) {
    if (size > INT32_MAX) return value_error("it is too large");
    PyObject *result = PyBytes_FromStringAndSize(NULL, size);
    if (!result) return NULL;
    Output out = {.bytes = (u8 *)PyBytes_AsString(result), .capacity = size, .size = HEADER_BYTES};
    const char *fault = NULL;
    for (i64 n = 0; n < count && !fault; n++) fault = add_records(&out, &batches[n], wanted);
    if (fault || out.size != size) {
        Py_DECREF(result);
        return value_error(CHANGED);
    }
    put_header(&out, batches[0].leader_epoch, codec);
    return result;
}

static PyObject *cut(PyObject *module, PyObject *args) {
    Py_buffer plain;
    long long start, stop, from_offset;
    int offsets;
    if (!PyArg_ParseTuple(args, "y*LLLi", &plain, &start, &stop, &from_offset, &offsets))
        return NULL;
    PyObject *result;
    if (plain.len < HEADER_BYTES) {
        result = value_error("it has no header");
    } else {
        Wanted wanted = {start, stop, from_offset, offsets};
        Batch batch = read_header(plain.buf);
        batch.records_end = (const u8 *)plain.buf + plain.len;
        Output out = EMPTY;
        const char *fault = add_records(&out, &batch, wanted);
        if (fault) result = value_error(fault);
        else if (!out.record_count) result = PyBytes_FromStringAndSize("", 0);
        else result = assemble(&batch, 1, wanted, batch.attributes & CODEC_MASK, out.size);
    }
    PyBuffer_Release(&plain);
    return result;
}

typedef struct {
    PyObject *expand, *held; /* `held` keeps alive what `batches` point into */
    long long small_bytes[CODEC_MASK + 1], bytes_max;
    Wanted wanted;
    Output out;
    Batch *batches;
    i64 count, capacity, taken_bytes, largest_bytes;
    int codec;
} Run;

/* Takes over the reference. */
static bool hold(Run *run, PyObject *object) {
    bool is_held = object && PyList_Append(run->held, object) == 0;
    Py_XDECREF(object);
    return is_held;
}

/* False if the run ends before this batch; then an exception may be set. */
static bool take(Run *run, Batch batch) {
    int own_codec = batch.attributes & CODEC_MASK;
    int codec = own_codec > run->codec ? own_codec : run->codec;
    i64 largest_bytes = batch.size > run->largest_bytes ? batch.size : run->largest_bytes;
    if (batch.magic != MAGIC || batch.record_count < 1 || largest_bytes > run->small_bytes[codec])
        return false;
    if (run->wanted.offsets != RENUMBERED) {
        if (batch.record_count - 1 != batch.last_offset_delta) return false;
        if (run->count && (batch.base_offset != run->out.next_offset ||
                           batch.leader_epoch != run->batches[0].leader_epoch))
            return false;
    }
    if (own_codec) {
        PyObject *packed =
            PyBytes_FromStringAndSize((const char *)batch.records, batch.size - HEADER_BYTES);
        if (!packed) return false;
        PyObject *plain = PyObject_CallFunction(run->expand, "iO", own_codec, packed);
        Py_DECREF(packed);
        char *records;
        Py_ssize_t size;
        if (!hold(run, plain) || plain == Py_None ||
            PyBytes_AsStringAndSize(plain, &records, &size))
            return false;
        batch.records = (const u8 *)records;
        batch.records_end = batch.records + size;
    }
    Output out = run->out;
    if (add_records(&out, &batch, run->wanted) || out.has_far_time || out.size > run->bytes_max)
        return false;
    if (run->count == run->capacity) {
        run->capacity = 2 * run->capacity + 64;
        Batch *grown = PyMem_Realloc(run->batches, run->capacity * sizeof(Batch));
        if (!grown) return PyErr_NoMemory() != NULL;
        run->batches = grown;
    }
    run->batches[run->count++] = batch;
    run->taken_bytes += batch.size;
    run->largest_bytes = largest_bytes;
    run->codec = codec;
    run->out = out;
    return true;
}

static bool take_all(Run *run, PyObject *buffer) {
    PyObject *view = PyMemoryView_FromObject(buffer); /* while it lives, the bytes stay in place */
    Py_buffer data;
    if (!hold(run, view) || PyObject_GetBuffer(view, &data, PyBUF_SIMPLE)) return false;
    const u8 *at = data.buf, *end = at + data.len;
    while (end - at >= HEADER_BYTES) {
        Batch batch = read_header(at);
        if (batch.size > end - at) break;
        batch.records_end = at + batch.size;
        if (!take(run, batch)) break;
        at += batch.size;
    }
    PyBuffer_Release(&data);
    return at == end;
}

static PyObject *join(PyObject *module, PyObject *args) {
    Run run = {.wanted = {0, INT64_MAX, INT64_MIN, KEPT}, .out = EMPTY};
    long long *small = run.small_bytes;
    PyObject *buffers, *result = NULL;
    if (!PyArg_ParseTuple(args, "OO(LLLLL)Li", &buffers, &run.expand, small, small + 1, small + 2,
                          small + 3, small + 4, &run.bytes_max, &run.wanted.offsets) ||
        !(buffers = PyObject_GetIter(buffers)))
        return NULL;
    run.held = PyList_New(0);
    for (bool has_room = run.held != NULL; has_room;) {
        PyObject *buffer = PyIter_Next(buffers);
        has_room = buffer && take_all(&run, buffer);
        Py_XDECREF(buffer);
    }
    if (!PyErr_Occurred() && run.count < 2) {
        result = Py_BuildValue("yii", "", 0, 0);
    } else if (!PyErr_Occurred()) {
        PyObject *joined = assemble(run.batches, run.count, run.wanted, run.codec, run.out.size);
        result = Py_BuildValue("NLL", joined, (long long)run.count, (long long)run.taken_bytes);
    }
    PyMem_Free(run.batches);
    Py_XDECREF(run.held);
    Py_DECREF(buffers);
    return result;
}

/* Scanning a fetch. */

typedef struct {
    PyObject *waiting, *open; /* a tuple of (producer id, first offset); a set of producer ids */
    Py_ssize_t begun_count;
    long long first_offset; /* of the next one that waits, once it has been read */
} Aborted;

/* 1 if a reader gets this batch, 0 if not, -1 with an exception. */
static int is_committed(Aborted *aborted, const Batch *batch) {
    while (aborted->first_offset < batch->next_offset &&
           aborted->begun_count < PyTuple_Size(aborted->waiting)) {
        PyObject *producer, *pair = PyTuple_GetItem(aborted->waiting, aborted->begun_count);
        if (!PyArg_Parse(pair, "(O!L)", &PyLong_Type, &producer, &aborted->first_offset)) return -1;
        if (aborted->first_offset >= batch->next_offset) break;
        if (PySet_Add(aborted->open, producer)) return -1;
        aborted->begun_count++;
    }
    bool is_control = batch->attributes & CONTROL;
    if (!(batch->attributes & (CONTROL | TRANSACTIONAL)) || !PySet_Size(aborted->open))
        return !is_control;
    PyObject *producer = PyLong_FromLongLong(batch->producer_id);
    if (!producer) return -1;
    int is_open = (is_control ? PySet_Discard : PySet_Contains)(aborted->open, producer);
    Py_DECREF(producer);
    return is_open < 0 ? -1 : !is_control && !is_open;
}

static bool add_range(PyObject *ranges, long long start, long long end) {
    if (start == end) return true;
    PyObject *range = Py_BuildValue("LL", start, end);
    bool is_added = range && PyList_Append(ranges, range) == 0;
    Py_XDECREF(range);
    return is_added;
}

static PyObject *scan_into(PyObject *ranges, const u8 *data, i64 size, i64 from_offset,
                           Aborted *aborted) {
    long long at = 0, start = 0, next_offset = from_offset, previous_end = 0, damaged_at = -1;
    int leader_epoch = -1;
    while (size - at >= HEADER_BYTES) {
        Batch batch = read_header(data + at);
        if (batch.magic == MAGIC && batch.size > size - at) break;
        if (batch.magic != MAGIC || batch.base_offset < previous_end || batch.base_offset >= FAR ||
            batch.crc != crc_of(data + at + CHECKED_AT, batch.size - CHECKED_AT)) {
            damaged_at = at;
            break;
        }
        int is_read = is_committed(aborted, &batch);
        if (is_read < 0) return NULL;
        if (!is_read || batch.next_offset <= from_offset || !batch.record_count) {
            if (!add_range(ranges, start, at)) return NULL;
            start = at + batch.size;
        }
        at += batch.size;
        previous_end = batch.next_offset;
        if (previous_end > next_offset) next_offset = previous_end;
        leader_epoch = batch.leader_epoch;
    }
    if (!add_range(ranges, start, at)) return NULL;
    return Py_BuildValue("OLiLL", ranges, next_offset, leader_epoch, damaged_at, previous_end);
}

static PyObject *scan(PyObject *module, PyObject *args) {
    Py_buffer data;
    long long from_offset;
    Aborted aborted = {.first_offset = INT64_MIN};
    if (!PyArg_ParseTuple(args, "y*LO!", &data, &from_offset, &PyTuple_Type, &aborted.waiting))
        return NULL;
    PyObject *ranges = PyList_New(0), *result = NULL;
    if (ranges && (aborted.open = PySet_New(NULL)))
        result = scan_into(ranges, data.buf, data.len, from_offset, &aborted);
    Py_XDECREF(aborted.open);
    Py_XDECREF(ranges);
    PyBuffer_Release(&data);
    return result;
}

/* Records as Python objects. What is unusual gives None, and is left to aiokafka. */

enum { RECORD_OVERHEAD_BYTES = 21 }; /* at most: length, attributes, time and offset */

static PyObject *give_up(void) {
    if (PyErr_Occurred() && PyErr_ExceptionMatches(PyExc_MemoryError)) return NULL;
    PyErr_Clear();
    return Py_NewRef(Py_None);
}

/* Takes over the references, also null ones. */
static PyObject *tuple_of(int count, PyObject **items) {
    PyObject *tuple = PyTuple_New(count);
    for (int n = 0; n < count; n++) {
        if (!items[n]) Py_CLEAR(tuple);
        if (tuple) PyTuple_SetItem(tuple, n, items[n]);
        else Py_XDECREF(items[n]);
    }
    return tuple;
}

static bool get_span(const u8 **at, const u8 *end, const char **start, i64 *size) {
    if (!get_varint(at, end, size) || *size < -1 || *size > end - *at) return false;
    *start = (const char *)*at;
    if (*size > 0) *at += *size;
    return true;
}

static PyObject *get_bytes(const u8 **at, const u8 *end) {
    const char *start;
    i64 size;
    if (!get_span(at, end, &start, &size)) return NULL;
    return size < 0 ? Py_NewRef(Py_None) : PyBytes_FromStringAndSize(start, size);
}

/* What holds only bytes, text and numbers is in no cycle, so the collector need not visit it. */
static PyObject *untracked(PyObject *tuple) {
    if (tuple) PyObject_GC_UnTrack(tuple);
    return tuple;
}

enum { SHARED_HEADERS = 8 };

/* The last header at some index. Most records repeat it, or its name, and then share the object. */
typedef struct {
    PyObject *pair; /* borrowed from an earlier record */
    const char *name, *value;
    i64 name_size, value_size;
} Header;

static inline bool is_same(const char *left, i64 left_size, const char *right, i64 right_size) {
    return left_size == right_size && (left_size <= 0 || !memcmp(left, right, left_size));
}

static PyObject *get_header(const u8 **at, const u8 *end, Header *last) {
    Header new;
    if (!get_span(at, end, &new.name, &new.name_size) || new.name_size < 0 ||
        !get_span(at, end, &new.value, &new.value_size))
        return NULL;
    bool has_name = last->pair && is_same(new.name, new.name_size, last->name, last->name_size);
    if (has_name && is_same(new.value, new.value_size, last->value, last->value_size))
        return Py_NewRef(last->pair);
    PyObject *pair[2] = {has_name ? Py_NewRef(PyTuple_GetItem(last->pair, 0))
                                  : PyUnicode_DecodeUTF8(new.name, new.name_size, NULL)};
    if (!pair[0]) return NULL;
    pair[1] = PyBytes_FromStringAndSize(new.value, new.value_size < 0 ? 0 : new.value_size);
    new.pair = untracked(tuple_of(2, pair));
    *last = new;
    return new.pair;
}

static PyObject *get_headers(const u8 **at, const u8 *end, Header *last) {
    i64 count;
    if (!get_varint(at, end, &count) || count < 0 || count > end - *at) return NULL;
    PyObject *headers = PyTuple_New(count);
    for (i64 n = 0; headers && n < count; n++) {
        PyObject *header = get_header(at, end, &last[n % SHARED_HEADERS]);
        if (header) PyTuple_SetItem(headers, n, header);
        else Py_CLEAR(headers);
    }
    return count ? untracked(headers) : headers;
}

/* Takes over the references to the five fields, also null ones. */
static PyObject *record_of(PyTypeObject *type, PyObject **fields) {
    PyObject *values = tuple_of(5, fields), *arguments = values ? tuple_of(1, &values) : NULL;
    if (!arguments) return NULL;
    PyObject *record = ((newfunc)PyType_GetSlot(&PyTuple_Type, Py_tp_new))(type, arguments, NULL);
    Py_DECREF(arguments);
    return untracked(record);
}

static PyObject *get_record(const u8 **next, const Batch *batch, PyTypeObject *type, Header *last) {
    i64 length, time_delta, offset_delta;
    if (!get_varint(next, batch->records_end, &length) || length < 1 ||
        length > batch->records_end - *next || **next)
        return NULL;
    const u8 *at = *next + 1, *end = *next += length;
    if (!get_varint(&at, end, &time_delta) || !get_varint(&at, end, &offset_delta) ||
        !is_near(time_delta) || offset_delta < 0 || offset_delta > INT32_MAX)
        return NULL;
    i64 time_ms = batch->attributes & APPEND_TIME ? batch->last_time_ms
                                                  : batch->first_time_ms + time_delta;
    PyObject *fields[5] = {PyLong_FromLongLong(batch->base_offset + offset_delta),
                           PyLong_FromLongLong(time_ms)};
    if ((fields[2] = get_bytes(&at, end)) && (fields[3] = get_bytes(&at, end)))
        fields[4] = get_headers(&at, end, last);
    if (at != end) Py_CLEAR(fields[4]);
    return record_of(type, fields);
}

/* Takes over the reference to the item; without one, it frees the list. */
static void append_or_clear(PyObject **list, PyObject *item) {
    if (!item || PyList_Append(*list, item)) Py_CLEAR(*list);
    Py_XDECREF(item);
}

static PyObject *unpack(PyObject *module, PyObject *args) {
    Py_buffer plain;
    PyTypeObject *type;
    if (!PyArg_ParseTuple(args, "y*O!", &plain, &PyType_Type, &type)) return NULL;
    PyObject *records = NULL;
    if (plain.len >= HEADER_BYTES && PyType_IsSubtype(type, &PyTuple_Type)) {
        Batch batch = read_header(plain.buf);
        batch.records_end = (const u8 *)plain.buf + plain.len;
        const u8 *at = batch.records;
        Header last[SHARED_HEADERS] = {0};
        if (batch.magic == MAGIC && is_near(batch.base_offset) && is_near(batch.first_time_ms) &&
            batch.record_count >= 0)
            records = PyList_New(0);
        for (i64 n = 0; records && n < batch.record_count; n++)
            append_or_clear(&records, get_record(&at, &batch, type, last));
        if (at != batch.records_end) Py_CLEAR(records);
    }
    PyBuffer_Release(&plain);
    return records ? records : give_up();
}

/* These measure, and write too unless `to` is null. They read only immutable objects. */

static void add_span(u8 *to, i64 *size, const char *start, i64 length) {
    if (to) {
        u8 *at = put_varint(to + *size, zigzag(length));
        if (start) memcpy(at, start, length);
    }
    *size += varint_bytes(zigzag(length)) + (start ? length : 0);
}

static bool add_bytes(u8 *to, i64 *size, PyObject *bytes) {
    char *start = NULL;
    Py_ssize_t length = -1;
    if (bytes != Py_None && PyBytes_AsStringAndSize(bytes, &start, &length)) return false;
    add_span(to, size, start, length);
    return true;
}

static inline bool is_tuple_of(PyObject *object, Py_ssize_t count) {
    return (PyTuple_CheckExact(object) || PyTuple_Check(object)) && Py_SIZE(object) == count;
}

static bool add_headers(u8 *to, i64 *size, PyObject *headers, bool may_be_null) {
    if (!PyTuple_Check(headers)) return false;
    add_span(to, size, NULL, Py_SIZE(headers));
    for (i64 n = 0; n < Py_SIZE(headers); n++) {
        PyObject *header = PyTuple_GetItem(headers, n);
        Py_ssize_t length;
        const char *name = is_tuple_of(header, 2)
                               ? PyUnicode_AsUTF8AndSize(PyTuple_GetItem(header, 0), &length)
                               : NULL;
        if (!name) return false;
        add_span(to, size, name, length);
        PyObject *value = PyTuple_GetItem(header, 1);
        if ((value == Py_None && !may_be_null) || !add_bytes(to, size, value)) return false;
    }
    return true;
}

/* Key, value and headers of a `NewRecord`. */
static bool add_body(u8 *to, i64 *size, PyObject *record) {
    return is_tuple_of(record, 4) && add_bytes(to, size, PyTuple_GetItem(record, 0)) &&
           add_bytes(to, size, PyTuple_GetItem(record, 1)) &&
           add_headers(to, size, PyTuple_GetItem(record, 2), true);
}

static bool add_new_records(Output *out, PyObject *records, i64 now_ms) {
    for (i64 n = 0, count = PyTuple_Size(records); n < count; n++) {
        PyObject *record = PyTuple_GetItem(records, n);
        i64 body_bytes = 0;
        if (!add_body(NULL, &body_bytes, record)) return false;
        PyObject *time = PyTuple_GetItem(record, 3);
        i64 time_ms = time == Py_None ? now_ms : PyLong_Check(time) ? PyLong_AsLongLong(time) : -1;
        if (time_ms < 0) return false;
        if (!n) out->first_time_ms = time_ms;
        if (time_ms > out->last_time_ms) out->last_time_ms = time_ms;
        i64 delta = time_ms - out->first_time_ms;
        i64 length = 1 + varint_bytes(zigzag(delta)) + varint_bytes(zigzag(n)) + body_bytes;
        i64 numbers[] = {length, 0, delta, n};
        for (int index = 0; index < 4; index++)
            add_span(out->bytes, &out->size, NULL, numbers[index]);
        if (out->bytes) add_body(out->bytes, &out->size, record);
        else out->size += body_bytes;
    }
    return out->size <= INT32_MAX;
}

static PyObject *pack(PyObject *module, PyObject *args) {
    PyObject *records;
    long long now_ms;
    if (!PyArg_ParseTuple(args, "O!L", &PyTuple_Type, &records, &now_ms)) return NULL;
    Output out = EMPTY;
    if (!PyTuple_Size(records) || !add_new_records(&out, records, now_ms)) return give_up();
    PyObject *result = PyBytes_FromStringAndSize(NULL, out.size);
    if (!result) return NULL;
    out = (Output){.bytes = (u8 *)PyBytes_AsString(result), .size = HEADER_BYTES};
    if (!add_new_records(&out, records, now_ms)) {
        Py_DECREF(result);
        return give_up();
    }
    out.next_offset = out.record_count = PyTuple_Size(records);
    put_header(&out, -1, 0);
    return result;
}

static PyObject *batch_sizes(PyObject *module, PyObject *records) {
    PyObject *sizes = PyTuple_Check(records) ? PyList_New(PyTuple_Size(records)) : NULL;
    for (i64 n = 0; sizes && n < PyTuple_Size(records); n++) {
        i64 size = HEADER_BYTES + RECORD_OVERHEAD_BYTES;
        bool is_usual = add_body(NULL, &size, PyTuple_GetItem(records, n));
        PyObject *number = is_usual ? PyLong_FromLongLong(size) : NULL;
        if (number) PyList_SetItem(sizes, n, number);
        else Py_CLEAR(sizes);
    }
    return sizes ? sizes : give_up();
}

static inline bool add_length(i64 *size, PyObject *bytes) {
    if (PyBytes_CheckExact(bytes)) *size += Py_SIZE(bytes);
    return PyBytes_CheckExact(bytes) || bytes == Py_None;
}

/* Of a `NewRecord`, or of a `LogRecord`, which has two numbers before the key; -1 if unusual. */
static i64 content_size(PyObject *record) {
    int key_at = is_tuple_of(record, 4) ? 0 : is_tuple_of(record, 5) ? 2 : -1;
    if (key_at < 0) return -1;
    PyObject *headers = PyTuple_GetItem(record, key_at + 2);
    i64 size = 0;
    if (!PyTuple_CheckExact(headers) || !add_length(&size, PyTuple_GetItem(record, key_at)) ||
        !add_length(&size, PyTuple_GetItem(record, key_at + 1)))
        return -1;
    for (i64 n = 0; n < Py_SIZE(headers); n++) {
        PyObject *header = PyTuple_GetItem(headers, n);
        if (!is_tuple_of(header, 2) || !PyUnicode_CheckExact(PyTuple_GetItem(header, 0)) ||
            !add_length(&size, PyTuple_GetItem(header, 1)))
            return -1;
        size += PyUnicode_GetLength(PyTuple_GetItem(header, 0));
    }
    return size;
}

static PyObject *content_sizes(PyObject *module, PyObject *records) {
    PyObject *sizes = PyTuple_Check(records) ? PyList_New(PyTuple_Size(records)) : NULL;
    for (i64 n = 0; sizes && n < Py_SIZE(records); n++) {
        i64 size = content_size(PyTuple_GetItem(records, n));
        PyObject *number = size < 0 ? NULL : PyLong_FromLongLong(size);
        if (number) PyList_SetItem(sizes, n, number);
        else Py_CLEAR(sizes);
    }
    return sizes ? sizes : give_up();
}

/* Ranges of records as Avro's `LinkBatch`, whose numbers and spans are those of Kafka. An array is
 * its count, its items and a zero; or only the zero. What is unusual is left to fastavro. */

enum { NUMBER_BYTES_MAX = 9 }; /* so that no sum of two overflows */

static inline bool get_number(const u8 **at, const u8 *end, i64 *number) {
    return get_varint(at, end - *at > NUMBER_BYTES_MAX ? *at + NUMBER_BYTES_MAX : end, number);
}

static inline bool get_count(const u8 **at, const u8 *end, i64 *count) {
    return get_number(at, end, count) && *count >= 0 && *count <= end - *at;
}

static inline bool pass_array_end(const u8 **at, const u8 *end, i64 count) {
    return !count || (*at < end && !*(*at)++);
}

static inline bool pass_span(const u8 **at, const u8 *end) {
    i64 size;
    if (!get_count(at, end, &size)) return false;
    *at += size;
    return true;
}

static PyObject *get_optional(const u8 **at, const u8 *end) {
    i64 branch;
    if (!get_count(at, end, &branch) || branch > 1) return NULL;
    if (!branch) return Py_NewRef(Py_None);
    const u8 *start = *at;
    return pass_span(at, end) ? get_bytes(&start, *at) : NULL;
}

static PyObject *get_link_headers(const u8 **at, const u8 *end, Header *last) {
    const u8 *start = *at;
    i64 count;
    if (!get_count(at, end, &count)) return NULL;
    for (i64 n = 0; n < 2 * count; n++)
        if (!pass_span(at, end)) return NULL;
    return pass_array_end(at, end, count) ? get_headers(&start, *at, last) : NULL;
}

static PyObject *get_link_record(const u8 **at, const u8 *end, i64 from_offset, PyTypeObject *type,
                                 Header *last) {
    i64 offset_delta, time_ms;
    if (!get_number(at, end, &offset_delta) || !get_number(at, end, &time_ms)) return NULL;
    PyObject *fields[5] = {PyLong_FromLongLong(from_offset + offset_delta),
                           PyLong_FromLongLong(time_ms)};
    if ((fields[2] = get_optional(at, end)) && (fields[3] = get_optional(at, end)))
        fields[4] = get_link_headers(at, end, last);
    return record_of(type, fields);
}

static PyObject *get_range(const u8 **at, const u8 *end, PyTypeObject *type) {
    i64 partition, from_offset, to_offset, count;
    if (!get_number(at, end, &partition) || !get_number(at, end, &from_offset) ||
        !get_number(at, end, &to_offset) || !get_count(at, end, &count))
        return NULL;
    Header last[SHARED_HEADERS] = {0};
    PyObject *records = PyList_New(0);
    for (i64 n = 0; records && n < count; n++)
        append_or_clear(&records, get_link_record(at, end, from_offset, type, last));
    if (!pass_array_end(at, end, count)) Py_CLEAR(records);
    if (!records) return NULL;
    return Py_BuildValue("LLLN", (long long)partition, (long long)from_offset,
                         (long long)to_offset, records);
}

static PyObject *unpack_ranges(PyObject *module, PyObject *args) {
    Py_buffer raw;
    PyTypeObject *type;
    if (!PyArg_ParseTuple(args, "y*O!", &raw, &PyType_Type, &type)) return NULL;
    const u8 *at = raw.buf, *end = at + raw.len;
    i64 count = 0;
    bool is_usual = PyType_IsSubtype(type, &PyTuple_Type) && get_count(&at, end, &count);
    PyObject *ranges = is_usual ? PyList_New(0) : NULL;
    for (i64 n = 0; ranges && n < count; n++) append_or_clear(&ranges, get_range(&at, end, type));
    if (ranges && (!pass_array_end(&at, end, count) || at != end)) Py_CLEAR(ranges);
    PyBuffer_Release(&raw);
    return ranges ? ranges : give_up();
}

static bool read_near(PyObject *tuple, int index, i64 *number) {
    PyObject *item = PyTuple_GetItem(tuple, index);
    int overflow = 1;
    if (PyLong_CheckExact(item)) *number = PyLong_AsLongLongAndOverflow(item, &overflow);
    return !overflow && is_near(*number);
}

static bool add_optional(u8 *to, i64 *size, PyObject *bytes) {
    add_span(to, size, NULL, bytes != Py_None);
    return bytes == Py_None || add_bytes(to, size, bytes);
}

static bool add_link_record(u8 *to, i64 *size, PyObject *record, i64 from_offset) {
    i64 offset, time_ms;
    if (!is_tuple_of(record, 5) || !read_near(record, 0, &offset) ||
        !read_near(record, 1, &time_ms))
        return false;
    add_span(to, size, NULL, offset - from_offset);
    add_span(to, size, NULL, time_ms);
    PyObject *headers = PyTuple_GetItem(record, 4);
    if (!add_optional(to, size, PyTuple_GetItem(record, 2)) ||
        !add_optional(to, size, PyTuple_GetItem(record, 3)) ||
        !add_headers(to, size, headers, false))
        return false;
    if (Py_SIZE(headers)) add_span(to, size, NULL, 0);
    return true;
}

static bool add_range_of_records(u8 *to, i64 *size, PyObject *range) {
    i64 numbers[3]; /* the partition, and the offsets from and to which it reaches */
    if (!is_tuple_of(range, 4)) return false;
    for (int n = 0; n < 3; n++) {
        if (!read_near(range, n, &numbers[n])) return false;
        add_span(to, size, NULL, numbers[n]);
    }
    PyObject *records = PyTuple_GetItem(range, 3);
    if (numbers[0] != (int32_t)numbers[0] || !PyTuple_CheckExact(records)) return false;
    add_span(to, size, NULL, Py_SIZE(records));
    for (i64 n = 0; n < Py_SIZE(records); n++)
        if (!add_link_record(to, size, PyTuple_GetItem(records, n), numbers[1])) return false;
    if (Py_SIZE(records)) add_span(to, size, NULL, 0);
    return true;
}

static bool add_ranges(u8 *to, i64 *size, PyObject *ranges) {
    add_span(to, size, NULL, Py_SIZE(ranges));
    for (i64 n = 0; n < Py_SIZE(ranges); n++)
        if (!add_range_of_records(to, size, PyTuple_GetItem(ranges, n))) return false;
    if (Py_SIZE(ranges)) add_span(to, size, NULL, 0);
    return true;
}

static PyObject *pack_ranges(PyObject *module, PyObject *ranges) {
    i64 size = 0, written = 0;
    if (!PyTuple_CheckExact(ranges) || !add_ranges(NULL, &size, ranges)) return give_up();
    PyObject *raw = PyBytes_FromStringAndSize(NULL, size);
    if (raw && !add_ranges((u8 *)PyBytes_AsString(raw), &written, ranges)) Py_CLEAR(raw);
    return raw ? raw : give_up();
}

/* Checksums, and the module. */

static PyObject *seal(PyObject *module, PyObject *args) {
    Py_buffer head, records;
    if (!PyArg_ParseTuple(args, "y*y*", &head, &records)) return NULL;
    PyObject *result = head.len != HEADER_BYTES || records.len > INT32_MAX - HEADER_BYTES
                           ? value_error("it has no header, or is too large")
                           : PyBytes_FromStringAndSize(NULL, HEADER_BYTES + records.len);
    if (result) {
        u8 *batch = (u8 *)PyBytes_AsString(result);
        memcpy(batch, head.buf, HEADER_BYTES);
        if (records.len) memcpy(batch + HEADER_BYTES, records.buf, records.len);
        seal_in_place(batch, HEADER_BYTES + records.len);
    }
    PyBuffer_Release(&head);
    PyBuffer_Release(&records);
    return result;
}

static PyObject *crc32c(PyObject *module, PyObject *buffer) {
    Py_buffer data;
    if (PyObject_GetBuffer(buffer, &data, PyBUF_SIMPLE)) return NULL;
    u32 crc = crc_of(data.buf, data.len);
    PyBuffer_Release(&data);
    return PyLong_FromUnsignedLong(crc);
}

static PyObject *crc_of_difference(PyObject *module, PyObject *args) {
    Py_buffer difference;
    Py_ssize_t zeros;
    if (!PyArg_ParseTuple(args, "y*n", &difference, &zeros)) return NULL;
    u32 crc = update(0, difference.buf, difference.len);
    PyBuffer_Release(&difference);
    if (zeros < 0) return value_error("a negative count of zeros");
    return PyLong_FromUnsignedLong(behind_zeros(crc, zeros));
}

static PyMethodDef functions[] = {
    {"batch_sizes", batch_sizes, METH_O, NULL},
    {"content_sizes", content_sizes, METH_O, NULL},
    {"crc32c", crc32c, METH_O, NULL},
    {"crc_of_difference", crc_of_difference, METH_VARARGS, NULL},
    {"cut", cut, METH_VARARGS, NULL},
    {"join", join, METH_VARARGS, NULL},
    {"pack", pack, METH_VARARGS, NULL},
    {"pack_ranges", pack_ranges, METH_O, NULL},
    {"scan", scan, METH_VARARGS, NULL},
    {"seal", seal, METH_VARARGS, NULL},
    {"unpack", unpack, METH_VARARGS, NULL},
    {"unpack_ranges", unpack_ranges, METH_VARARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, .m_name = "compiled", .m_methods = functions};

PyMODINIT_FUNC PyInit_compiled(void) {
    prepare_crc();
    return PyModuleDef_Init(&definition);
}
