/* reference.py and its modules in C. Those files document them; the results are the same bytes.
 *
 * Nothing that is read is trusted. A reader or buffer that fails sets a flag, and gives zeros or
 * drops what is written, so a loop need only look at the flag. An end that failed is not used
 * again. Memory: the cache within its budget, and a few times the unit while it is worked on.
 */

#define Py_LIMITED_API 0x030B0000
// No format of an argument has a `#`: with the headers of Python 3.13, it fails on 3.11 and 3.12.
#include <Python.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

typedef uint8_t u8;
typedef uint16_t u16;
typedef uint32_t u32;
typedef uint64_t u64;
typedef int64_t i64;

#define LEAST(a, b) ((a) < (b) ? (a) : (b))
#define UNIT_BYTES_MAX ((size_t)1 << 30)

/* columns.py */

typedef struct { const u8 *at; size_t size; } Text; /* `at` is never NULL */
typedef struct { const u8 *at, *end; bool *failed; } Reader;
typedef struct { u8 *start; size_t size, room; bool *failed; } Buffer;

static const Text EMPTY = {(const u8 *)"", 0};

static Text text_of(const Buffer *buffer) {
    return buffer->start ? (Text){buffer->start, buffer->size} : EMPTY;
}

static Reader reader_of(Text text, bool *failed) {
    return (Reader){text.at, text.at + text.size, failed};
}

static bool equal(Text left, Text right) {
    return left.size == right.size && !memcmp(left.at, right.at, left.size);
}

static bool grow(Buffer *buffer, size_t size) {
    size_t room = 2 * buffer->size + size + 1024;
    u8 *start = *buffer->failed ? NULL : realloc(buffer->start, room);
    if (!start) return !(*buffer->failed = true);
    buffer->start = start, buffer->room = room;
    return true;
}

/* Returns where to write so many bytes, or NULL. */
static inline u8 *extend(Buffer *buffer, size_t size) {
    if (size >= buffer->room - buffer->size && !grow(buffer, size)) return NULL;
    buffer->size += size;
    return buffer->start + buffer->size - size;
}

static inline void put(Buffer *buffer, Text text) {
    u8 *at = extend(buffer, text.size);
    if (at) memcpy(at, text.at, text.size);
}

static inline void put_byte(Buffer *buffer, u8 byte) {
    u8 *at = extend(buffer, 1);
    if (at) *at = byte;
}

static inline void put_number(Buffer *buffer, u64 number) {
    for (; number >= 0x80; number >>= 7) put_byte(buffer, number | 0x80);
    put_byte(buffer, number);
}

static void put_signed(Buffer *buffer, u64 number) {
    put_number(buffer, number << 1 ^ -(number >> 63));
}

static void put_string(Buffer *buffer, Text text) {
    put_signed(buffer, text.size);
    put(buffer, text);
}

static u64 fail(Reader *reader) {
    *reader->failed = true;
    reader->at = reader->end;
    return 0;
}

static inline Text take(Reader *reader, u64 size) {
    if (size > (u64)(reader->end - reader->at)) return fail(reader), EMPTY;
    reader->at += size;
    return (Text){reader->at - size, size};
}

static Text since(const Reader *reader, const u8 *start) {
    return (Text){start, reader->at - start};
}

static inline u64 take_up_to(Reader *reader, u64 number_max) {
    u64 number = 0;
    for (int shift = 0; shift < 64 && reader->at < reader->end; shift += 7) {
        u8 byte = *reader->at++;
        number |= (u64)(byte & 0x7F) << shift;
        if (byte >= 0x80) continue;
        if ((!byte && shift) || (shift == 63 && byte > 1) || number > number_max) break;
        return number;
    }
    return fail(reader);
}

static u64 take_number(Reader *reader) { return take_up_to(reader, UINT64_MAX); }

static u64 take_signed(Reader *reader) {
    u64 number = take_number(reader);
    return number >> 1 ^ -(number & 1);
}

static u64 take_count(Reader *reader, u64 count_max) {
    u64 count = take_signed(reader);
    return count > count_max ? fail(reader) : count;
}

static u64 take_length(Reader *reader) { return take_count(reader, UNIT_BYTES_MAX); }

static Text take_string(Reader *reader) { return take(reader, take_length(reader)); }

static bool take_optional(Reader *reader, Text *text) {
    bool is_there = take_count(reader, 1);
    *text = is_there ? take_string(reader) : EMPTY;
    return is_there;
}

static void end_array(Reader *reader, u64 count) {
    if (count) take_up_to(reader, 0);
}

static void end_reading(Reader *reader) {
    if (reader->at != reader->end) fail(reader);
}

/* edits.py */

enum { END, NUMBER, PADDED, TEXT, HEX, UUID };
enum { DIGITS_MAX = 18, WORD_BYTES_MAX = 128, ANCHOR_BYTES = 4, NEEDLE_BYTES = 8 };
enum { REACH_BYTES = 256, SEARCHED_PER_BYTE = 32, UUID_BYTES = 36 };
enum { IS_DIGIT = 0x10, IS_HEX = 0x20, IS_WORD = 0x40 };

static u8 classes[256];         /* these flags, and the value of a hexadecimal digit */
static u8 hex_pairs[256][2];
static u16 template_marks[256]; /* see `template_for` */
static const u8 UUID_PAIRS[16] = {0, 2, 4, 6, 9, 11, 14, 16, 19, 21, 24, 26, 28, 30, 32, 34};

typedef struct { Buffer *edits, *numbers, *text, *hex; } ScriptWriter;
typedef struct { Reader *edits, *numbers, *text, *hex; } ScriptReader;
/* Where two texts differ, after `same` equal bytes. An edit moves both positions behind itself. */
typedef struct { Text old, new; size_t old_at, new_at, same; } Place;

static void prepare_tables(void) {
    const char *digits = "0123456789abcdef";
    for (int byte = 1; byte < 256; byte++)
        if (((byte | 0x20) >= 'a' && (byte | 0x20) <= 'z') || strchr(":._-", byte))
            classes[byte] = IS_WORD;
    for (int value = 0; value < 16; value++)
        classes[(u8)digits[value]] = IS_WORD | IS_HEX | (value < 10 ? IS_DIGIT : 0) | value;
    for (int byte = 0; byte < 256; byte++)
        hex_pairs[byte][0] = digits[byte >> 4], hex_pairs[byte][1] = digits[byte & 15];
    template_marks['"'] = 1, template_marks[','] = 67, template_marks['{'] = 1031;
}

static inline u64 eight_bytes(const u8 *at) {
    u64 bytes;
    memcpy(&bytes, at, 8);
#if __BYTE_ORDER__ == __ORDER_BIG_ENDIAN__
    bytes = __builtin_bswap64(bytes);
#endif
    return bytes;
}

typedef u8 Lanes __attribute__((vector_size(16)));

static inline Lanes lanes_at(const u8 *at) {
    Lanes lanes;
    memcpy(&lanes, at, sizeof lanes);
    return lanes;
}

/* Returns the number of the first lane that is not zero, or 16. */
static inline size_t first_lane(Lanes lanes) {
    u64 low = eight_bytes((const u8 *)&lanes), high = eight_bytes((const u8 *)&lanes + 8);
    return low ? __builtin_ctzll(low) / 8 : high ? 8 + __builtin_ctzll(high) / 8 : 16;
}

static inline size_t common_bytes(const u8 *old, const u8 *new, size_t same_max) {
    size_t same = 0;
    for (; same + 16 <= same_max; same += 16) {
        size_t lane = first_lane(lanes_at(old + same) ^ lanes_at(new + same));
        if (lane < 16) return same + lane;
    }
    while (same < same_max && old[same] == new[same]) same++;
    return same;
}

static size_t common_before(const u8 *old, const u8 *new, size_t same_max) {
    size_t same = 0;
    while (same < same_max && *--old == *--new) same++;
    return same;
}

static inline size_t run_before(const u8 *at, size_t size_max, u8 class) {
    size_t size = 0;
    while (size < size_max && classes[*--at] & class) size++;
    return size;
}

static inline Text run_from(Text text, size_t at, size_t size_max, u8 class) {
    size_t size = 0;
    size_max = LEAST(size_max, text.size - at);
    while (size < size_max && classes[text.at[at + size]] & class) size++;
    return (Text){text.at + at, size};
}

static u64 value_of(Text digits) {
    u64 value = 0;
    for (size_t at = 0; at < digits.size; at++) value = 10 * value + (digits.at[at] - '0');
    return value;
}

static int byte_at(Text text, size_t at) { return at < text.size ? text.at[at] : -1; }

static inline bool edit_number(Place *place, const ScriptWriter *script) {
    size_t back =
        run_before(place->new.at + place->new_at, LEAST(place->same, DIGITS_MAX + 1), IS_DIGIT);
    Text before = run_from(place->old, place->old_at - back, DIGITS_MAX + 1, IS_DIGIT);
    if (!before.size || before.size > DIGITS_MAX) return false;
    Text after = run_from(place->new, place->new_at - back, DIGITS_MAX + 1, IS_DIGIT);
    if (!after.size || after.size > DIGITS_MAX) return false;
    size_t old_end = place->old_at - back + before.size;
    size_t new_end = place->new_at - back + after.size;
    int follower = byte_at(place->new, new_end);
    bool is_padded = after.size > 1 && after.at[0] == '0';
    if (follower != byte_at(place->old, old_end) || (follower >= 'a' && follower <= 'f') ||
        (is_padded && after.size != before.size))
        return false;
    put_number(script->edits, (place->same - back) << 3 | (is_padded ? PADDED : NUMBER));
    put_signed(script->numbers, value_of(after) - value_of(before));
    place->old_at = old_end, place->new_at = new_end;
    return true;
}

static void insert(size_t copied, Text text, u64 moved, const ScriptWriter *script) {
    put_number(script->edits, copied << 3 | TEXT);
    put_number(script->edits, text.size);
    put(script->text, text);
    put_signed(script->edits, moved);
}

/* Returns whether both bytes are hexadecimal digits. */
static inline bool pack_pair(const u8 *pair, u8 *packed) {
    u8 high = classes[pair[0]], low = classes[pair[1]];
    *packed = high << 4 | (low & 15);
    return high & low & IS_HEX;
}

static inline bool pack_uuid(const u8 *word, u8 *packed) {
    if (word[8] != '-' || word[13] != '-' || word[18] != '-' || word[23] != '-') return false;
    bool is_hex = true;
#pragma GCC unroll 16
    for (int n = 0; n < 16; n++) is_hex &= pack_pair(word + UUID_PAIRS[n], packed + n);
    return is_hex;
}

static bool pack_hex(Text word, u8 *packed) {
    if (word.size < 8 || word.size % 2) return false;
    for (size_t at = 0; at < word.size; at += 2)
        if (!pack_pair(word.at + at, packed++)) return false;
    return true;
}

static inline size_t word_end(Text text, size_t at) {
    size_t stop = LEAST(text.size, at + WORD_BYTES_MAX);
    for (; at + 16 <= stop; at += 16) {
        Lanes bytes = lanes_at(text.at + at);
        Lanes is_word = (Lanes)(((bytes | 0x20) - 'a' < 26) | (bytes - '0' <= ':' - '0') |
                                (bytes - '-' <= '.' - '-') | (bytes == '_'));
        size_t lane = first_lane(~is_word);
        if (lane < 16) return at + lane;
    }
    return at + run_from(text, at, stop - at, IS_WORD).size;
}

static inline bool is_anchored(Text old, size_t old_at, Text new, size_t new_at) {
    Text old_rest = {old.at + old_at, old.size - old_at};
    Text new_rest = {new.at + new_at, new.size - new_at};
    if (LEAST(old_rest.size, new_rest.size) < ANCHOR_BYTES) return equal(old_rest, new_rest);
    return !memcmp(old_rest.at, new_rest.at, ANCHOR_BYTES);
}

static inline bool edit_word(Place *place, const ScriptWriter *script) {
    Text old = place->old, new = place->new;
    size_t old_end = word_end(old, place->old_at), new_end = word_end(new, place->new_at);
    if (!is_anchored(old, old_end, new, new_end)) return false;
    size_t back = run_before(new.at + place->new_at, LEAST(place->same, WORD_BYTES_MAX), IS_HEX);
    Text word = {new.at + place->new_at - back, new_end - place->new_at + back};
    size_t replaced = old_end - place->old_at + back, copied = place->same - back;
    u8 packed[WORD_BYTES_MAX];
    if (word.size == replaced && word.size == UUID_BYTES && pack_uuid(word.at, packed)) {
        put_number(script->edits, copied << 3 | UUID);
        put(script->hex, (Text){packed, 16});
    } else if (word.size == replaced && pack_hex(word, packed)) {
        put_number(script->edits, copied << 3 | HEX);
        put_number(script->edits, word.size / 2);
        put(script->hex, (Text){packed, word.size / 2});
    } else {
        insert(copied, word, replaced, script);
    }
    place->old_at = old_end, place->new_at = new_end;
    return true;
}

/* Returns the first position of eight bytes between `start` and `stop`, or -1. */
static i64 find_needle(const u8 *text, size_t start, size_t stop, const u8 *needle) {
    u64 wanted = eight_bytes(needle);
    size_t at = start;
    while (at + NEEDLE_BYTES <= stop) {
        if (at + 16 + NEEDLE_BYTES <= stop) { /* rule out 16 positions by three of their bytes */
            size_t lane = first_lane((Lanes)((lanes_at(text + at) == needle[0]) &
                                             (lanes_at(text + at + 3) == needle[3]) &
                                             (lanes_at(text + at + 7) == needle[7])));
            at += lane;
            if (lane == 16) continue;
        }
        if (eight_bytes(text + at) == wanted) return at;
        at++;
    }
    return -1;
}

static void next_match(Place *place, i64 *allowance) {
    Text old = place->old, new = place->new;
    size_t old_at = place->old_at, new_at = place->new_at;
    for (size_t gap = 0; *allowance > 0 && new_at + gap + NEEDLE_BYTES <= new.size;
         gap += 3 + gap / 2) {
        const u8 *needle = new.at + new_at + gap;
        size_t reach = REACH_BYTES + 4 * gap;
        size_t start = old_at - LEAST(old_at, reach), stop = LEAST(old.size, old_at + reach);
        i64 match = find_needle(old.at, old_at, stop, needle);
        *allowance -= (i64)(NEEDLE_BYTES + (match < 0 ? stop - start : match - old_at));
        if (match < 0) match = find_needle(old.at, start, old_at, needle);
        if (match < 0) continue;
        size_t back = common_before(old.at + match, needle, LEAST(gap, (size_t)match));
        place->old_at = match - back, place->new_at = new_at + gap - back;
        return;
    }
    size_t rest = LEAST(old.size - old_at, new.size - new_at);
    size_t back = common_before(old.at + old.size, new.at + new.size, rest);
    place->old_at = old.size - back, place->new_at = new.size - back;
}

static void write_edits(Text old, Text new, const ScriptWriter *script) {
    Place place = {old, new, 0, 0, 0};
    i64 allowance = SEARCHED_PER_BYTE * (new.size + 64);
    for (;;) {
        size_t rest = LEAST(old.size - place.old_at, new.size - place.new_at);
        place.same = common_bytes(old.at + place.old_at, new.at + place.new_at, rest);
        size_t old_at = place.old_at += place.same, new_at = place.new_at += place.same;
        if (old_at == old.size && new_at == new.size) break;
        if (edit_number(&place, script) || edit_word(&place, script)) continue;
        next_match(&place, &allowance);
        Text inserted = {new.at + new_at, place.new_at - new_at};
        insert(place.same, inserted, (u64)place.old_at - old_at, script);
    }
    put_number(script->edits, END);
}

/* Appends what an edit inserts, and returns how far it moves in the old text. */
static inline u64 read_edit(int kind, Text old, size_t old_at, const ScriptReader *script,
                            Buffer *new) {
    if (kind == TEXT) {
        put(new, take(script->text, take_number(script->edits)));
        return take_signed(script->edits);
    }
    if (kind == HEX) {
        Text packed = take(script->hex, take_number(script->edits));
        u8 *word = extend(new, 2 * packed.size);
        for (size_t at = 0; word && at < packed.size; at++)
            memcpy(word + 2 * at, hex_pairs[packed.at[at]], 2);
        return 2 * packed.size;
    }
    if (kind == UUID) {
        Text packed = take(script->hex, 16);
        u8 *word = packed.size ? extend(new, UUID_BYTES) : NULL;
        if (!word) return 0;
        word[8] = word[13] = word[18] = word[23] = '-';
#pragma GCC unroll 16
        for (int n = 0; n < 16; n++) memcpy(word + UUID_PAIRS[n], hex_pairs[packed.at[n]], 2);
        return UUID_BYTES;
    }
    Text before = run_from(old, old_at, DIGITS_MAX + 1, IS_DIGIT);
    if ((kind != NUMBER && kind != PADDED) || !before.size || before.size > DIGITS_MAX)
        return fail(script->edits);
    u64 number = value_of(before) + take_signed(script->numbers);
    u8 digits[20];
    size_t size = 0, width = kind == PADDED ? before.size : 1;
    for (; number || size < width; number /= 10) digits[sizeof digits - ++size] = '0' + number % 10;
    put(new, (Text){digits + sizeof digits - size, size});
    return before.size;
}

/* `old` must not lie in `new`, whose content is replaced. */
static Text read_edits(Text old, const ScriptReader *script, size_t size_max, Buffer *new) {
    u64 old_at = 0;
    new->size = 0;
    for (u64 edit; (edit = take_number(script->edits));) {
        if (edit >> 3 > old.size - old_at) return fail(script->edits), EMPTY;
        put(new, (Text){old.at + old_at, edit >> 3});
        old_at += edit >> 3;
        old_at += read_edit(edit & 7, old, old_at, script, new);
        if (old_at > old.size || new->size > size_max) return fail(script->edits), EMPTY;
    }
    put(new, (Text){old.at + old_at, old.size - old_at});
    return new->size > size_max ? (fail(script->edits), EMPTY) : text_of(new);
}

/* cache.py */

enum { TEMPLATES = 4093, ENTRY_BYTES = 48, PACKED_BYTES_MIN = 96, TEMPLATE_SHARE = 8 };
#define NONE UINT32_MAX

typedef struct {
    u8 *content; /* the name, then what is stored */
    u32 stored_size, used_at, next; /* `next` has the same bucket */
    u16 name_size, template;
} Entry;

typedef struct {
    Entry old; /* its `content` belongs to the step */
    u32 number;
    enum { ADDED, REPLACED, REMOVED } kind;
} Step;

typedef struct {
    Step *steps;
    size_t count, room;
    u64 size, step_count;
} Journal;

typedef struct {
    size_t name_size; /* the name lies behind the template's text */
    u64 step_count;
} Source;

typedef struct {
    Journal journal; /* only the sender keeps the steps */
    Source sources[TEMPLATES + 1];
    Entry *entries;
    u32 *buckets; /* as many as there is room for entries; only the sender looks names up */
    u32 count, room, clock;
    bool has_index;
    u64 size, template_size, budget, dice;
    Text templates[TEMPLATES + 1]; /* here `at` is NULL for none */
} Cache;

static u64 hash_seed; /* differs by process, so that nobody can choose names that collide */

static Text name_of(const Entry *entry) {
    return entry->content ? (Text){entry->content, entry->name_size} : EMPTY;
}

static u64 size_of(const Entry *entry) {
    return (u64)ENTRY_BYTES + entry->name_size + entry->stored_size;
}

static void trim_journal(Journal *journal, u64 step_count, u64 size_max) {
    size_t gone = 0;
    u64 first = journal->step_count - journal->count;
    for (; gone < journal->count && (first + gone < step_count || journal->size > size_max); gone++) {
        journal->size -= size_of(&journal->steps[gone].old);
        free(journal->steps[gone].old.content);
    }
    journal->count -= gone;
    if (gone) memmove(journal->steps, journal->steps + gone, journal->count * sizeof(Step));
}

static void note_step(Cache *cache, Step step) {
    Journal *journal = &cache->journal;
    if (cache->has_index && journal->count == journal->room) {
        size_t room = 2 * journal->room + 64;
        Step *steps = realloc(journal->steps, room * sizeof *steps);
        if (steps) journal->steps = steps, journal->room = room;
        else trim_journal(journal, 0, 0);
    }
    journal->step_count++;
    if (journal->count == journal->room) {
        free(step.old.content);
        return;
    }
    journal->steps[journal->count++] = step;
    journal->size += size_of(&step.old);
}

static u64 mix(u64 hash) {
    hash = (hash ^ hash >> 32) * (hash_seed | 1);
    return (hash ^ hash >> 29) * 0x9E3779B97F4A7C15;
}

static u32 *bucket_of(const Cache *cache, Text name) {
    u64 hash = hash_seed + name.size, rest = 0;
    for (; name.size >= 8; name.at += 8, name.size -= 8) hash = mix(hash ^ eight_bytes(name.at));
    while (name.size) rest = rest << 8 | name.at[--name.size];
    return cache->buckets + (mix(hash ^ rest) >> 32 & (cache->room - 1));
}

static u32 number_of(const Cache *cache, Text name) {
    u32 number = cache->count ? *bucket_of(cache, name) : NONE;
    while (number != NONE && !equal(name_of(cache->entries + number), name))
        number = cache->entries[number].next;
    return number;
}

static void add_to_index(Cache *cache, u32 number) {
    if (!cache->has_index || !cache->entries[number].name_size) return;
    u32 *bucket = bucket_of(cache, name_of(cache->entries + number));
    cache->entries[number].next = *bucket;
    *bucket = number;
}

static void drop_from_index(Cache *cache, u32 number) {
    if (!cache->has_index || !cache->entries[number].name_size) return;
    u32 *link = bucket_of(cache, name_of(cache->entries + number));
    while (*link != number) link = &cache->entries[*link].next;
    *link = cache->entries[number].next;
}

static bool make_room(Cache *cache) {
    if (cache->count < cache->room) return true;
    if (cache->room >> 30) return false;
    size_t room = cache->room ? 2 * cache->room : 64;
    Entry *entries = realloc(cache->entries, room * sizeof *entries);
    if (!entries) return false;
    cache->entries = entries;
    if (cache->has_index) {
        u32 *buckets = realloc(cache->buckets, room * sizeof *buckets);
        if (!buckets) return false;
        cache->buckets = memset(buckets, 0xFF, room * sizeof *buckets);
    }
    cache->room = room;
    for (u32 number = 0; number < cache->count; number++) add_to_index(cache, number);
    return true;
}

static void move_entry(Cache *cache, u32 from, u32 to) {
    if (from == to) return;
    drop_from_index(cache, from);
    cache->entries[to] = cache->entries[from];
    add_to_index(cache, to);
}

static void remove_entry(Cache *cache, u32 number) {
    u32 last = --cache->count;
    drop_from_index(cache, number);
    cache->size -= size_of(cache->entries + number);
    note_step(cache, (Step){cache->entries[number], number, REMOVED});
    move_entry(cache, last, number);
}

static void limit(Cache *cache, u64 budget) {
    cache->budget = budget;
    while (cache->size > budget && cache->count) remove_entry(cache, cache->count - 1);
    if (cache->size <= budget) return;
    for (int template = 1; template <= TEMPLATES; template++)
        free((void *)cache->templates[template].at);
    memset(cache->templates, 0, sizeof cache->templates);
    cache->size = cache->template_size = 0;
    trim_journal(&cache->journal, 0, 0);
}

static u32 template_for(Text text) {
    u64 marks = text.size ? 257 * (64 - __builtin_clzll(text.size)) : 0;
    for (size_t at = 0; at < text.size; at++) marks += template_marks[text.at[at]];
    return 1 + marks % TEMPLATES;
}

static Text template_text(const Cache *cache, u32 template) {
    return cache->templates[template].at ? cache->templates[template] : EMPTY;
}

static Text unpack(const Entry *entry, const Text *templates, Buffer *scratch) {
    Text stored = {name_of(entry).at + entry->name_size, entry->stored_size};
    if (!entry->template) return stored;
    Reader edits = reader_of(stored, scratch->failed);
    ScriptReader script = {&edits, &edits, &edits, &edits};
    return read_edits(templates[entry->template], &script, SIZE_MAX, scratch);
}

static Text last_text(const Cache *cache, u32 number, Buffer *scratch) {
    return unpack(cache->entries + number, cache->templates, scratch);
}

static u32 choose_template(Cache *cache, Text name, Text text, bool *failed) {
    u32 template = template_for(text);
    u64 size = ENTRY_BYTES + text.size;
    if (cache->templates[template].at) return template;
    if (cache->template_size + size > cache->budget / TEMPLATE_SHARE ||
        cache->size + size > cache->budget)
        return 0;
    if (!cache->has_index) name = EMPTY;
    u8 *copy = malloc(text.size + name.size + 1);
    if (!copy) return !(*failed = true);
    memcpy(copy, text.at, text.size);
    memcpy(copy + text.size, name.at, name.size);
    cache->templates[template] = (Text){copy, text.size};
    cache->sources[template] = (Source){name.size, cache->journal.step_count};
    cache->template_size += size, cache->size += size;
    return template;
}

static void evict_if_idle(Cache *cache) {
    if (!cache->count) return;
    cache->dice = cache->dice * 6364136223846793005u + 1442695040888963407u;
    u32 number = (u32)(cache->dice >> 28) % cache->count;
    u64 rounds = 1 + (cache->dice >> 60);
    if ((u32)(cache->clock - cache->entries[number].used_at) > rounds * cache->count)
        remove_entry(cache, number);
}

/* The entry has no `content` if something has failed. */
static Entry pack(Cache *cache, u32 template, Text name, Text text, Buffer *scratch) {
    if (!template) template = choose_template(cache, name, text, scratch->failed);
    scratch->size = 0;
    ScriptWriter script = {scratch, scratch, scratch, scratch};
    if (template && text.size >= PACKED_BYTES_MIN)
        write_edits(cache->templates[template], text, &script);
    if (scratch->size && scratch->size < text.size) text = text_of(scratch);
    else template = 0;
    u8 *content = *scratch->failed ? NULL : malloc(name.size + text.size + 1);
    if (!content) return *scratch->failed = true, (Entry){0};
    memcpy(content, name.at, name.size);
    memcpy(content + name.size, text.at, text.size);
    return (Entry){content, text.size, 0, NONE, name.size, template};
}

/* Neither `name` nor `text` may lie in `scratch`. */
static void keep(Cache *cache, u32 number, Text name, Text text, Buffer *scratch) {
    u32 template = number == NONE ? 0 : cache->entries[number].template;
    Entry entry = pack(cache, template, name, text, scratch);
    if (!entry.content) return;
    entry.used_at = ++cache->clock;
    if (number == NONE) {
        if (cache->size + size_of(&entry) > cache->budget) evict_if_idle(cache);
        bool fits = cache->size + size_of(&entry) <= cache->budget;
        if (!fits || (*scratch->failed = !make_room(cache))) {
            free(entry.content);
            return;
        }
        note_step(cache, (Step){{0}, cache->count, ADDED});
        cache->size += size_of(&entry);
        cache->entries[cache->count] = entry;
        add_to_index(cache, cache->count++);
        return;
    }
    entry.next = cache->entries[number].next;
    cache->size += size_of(&entry) - size_of(cache->entries + number);
    note_step(cache, (Step){cache->entries[number], number, REPLACED});
    cache->entries[number] = entry;
    if (cache->size > cache->budget) remove_entry(cache, number);
}

static bool rewind_cache(Cache *cache, u64 step_count) {
    Journal *journal = &cache->journal;
    if (journal->step_count - step_count > journal->count) return false;
    for (int template = 1; template <= TEMPLATES; template++)
        if (cache->sources[template].step_count >= step_count) cache->sources[template].name_size = 0;
    for (; journal->step_count > step_count; journal->step_count--) {
        Step step = journal->steps[--journal->count];
        Entry *entry = cache->entries + step.number;
        journal->size -= size_of(&step.old);
        if (step.kind == REMOVED) {
            move_entry(cache, step.number, cache->count++);
        } else {
            drop_from_index(cache, step.number);
            cache->size -= size_of(entry);
            free(entry->content);
        }
        if (step.kind == ADDED) {
            cache->count--;
        } else {
            *entry = step.old;
            cache->size += size_of(entry);
            add_to_index(cache, step.number);
        }
    }
    return true;
}

enum { ELDERS = 256 };

static bool has_bit(Text bits, size_t number) { return bits.at[number / 8] >> number % 8 & 1; }

static void blank_journal(Journal *journal) {
    for (size_t n = 0; n < journal->count; n++) {
        free(journal->steps[n].old.content);
        journal->steps[n].old = (Entry){0};
    }
    journal->size = journal->count * ENTRY_BYTES;
}

static void drop_templates(Cache *cache, Text kept, Text *dropped) {
    u64 size_before = cache->template_size;
    for (int template = 1; template <= TEMPLATES; template++) {
        if (!cache->templates[template].at || has_bit(kept, cache->count + template - 1)) continue;
        dropped[template] = cache->templates[template];
        cache->templates[template] = (Text){0};
        cache->template_size -= ENTRY_BYTES + dropped[template].size;
    }
    for (int template = 1; template <= TEMPLATES && cache->template_size < size_before; template++)
        cache->sources[template].step_count = cache->journal.step_count;
}

static void sweep_cache(Cache *cache, Text kept, u64 budget, Buffer *text, Buffer *scratch) {
    bool fits = kept.size == ((size_t)cache->count + TEMPLATES + 7) / 8;
    Text *dropped = fits ? calloc(1, sizeof cache->templates) : NULL;
    if (!dropped) {
        *scratch->failed = true;
        return;
    }
    drop_templates(cache, kept, dropped);
    bool packs_all = !cache->template_size;
    blank_journal(&cache->journal);
    cache->size = cache->template_size, cache->clock = 0;
    cache->budget = budget, cache->dice = cache->journal.step_count;
    for (u32 number = 0; number < cache->count && number < ELDERS; number++) {
        Entry *elder = cache->entries + number;
        if (has_bit(kept, number) && elder->content && (packs_all || dropped[elder->template].at))
            choose_template(cache, name_of(elder), unpack(elder, dropped, text), scratch->failed);
    }
    for (u32 number = cache->count; number--;) {
        Entry *entry = cache->entries + number;
        bool stays = has_bit(kept, number) && entry->content;
        if (stays && (packs_all || dropped[entry->template].at)) {
            Entry packed = pack(cache, 0, name_of(entry), unpack(entry, dropped, text), scratch);
            packed.used_at = entry->used_at, packed.next = entry->next;
            stays = packed.content != NULL;
            if (stays) free(entry->content), *entry = packed;
        }
        if (!stays || cache->size + size_of(entry) > budget) {
            drop_from_index(cache, number);
            free(entry->content);
            *entry = (Entry){0};
        }
        cache->size += size_of(entry);
        if (entry->used_at > cache->clock) cache->clock = entry->used_at;
        if (!entry->content) remove_entry(cache, number);
    }
    for (int template = 1; template <= TEMPLATES; template++) free((void *)dropped[template].at);
    free(dropped);
    limit(cache, budget);
}

static Text source_name(const Cache *cache, u32 template) {
    Text text = cache->templates[template];
    return text.at ? (Text){text.at + text.size, cache->sources[template].name_size} : EMPTY;
}

/* records.py */

enum { HEADER_BYTES = 10, EVENT_HEADERS = 4, NAME_BYTES_MAX = 512 };
enum { NO_VALUE, OPAQUE, CHANGE, CHANGE_WITH_SEEN, BATCH, BATCH_WITH_SEEN };

typedef struct {
    u64 offset_delta, time_ms;
    bool has_key, has_value;
    Text key, value, headers;
} Record;

typedef struct {
    Text change_id, name, text, tail;
    bool has_base, has_stamp;
    u64 base_version, stamp;
} Change;

static Record take_record(Reader *unit) {
    Record record;
    record.offset_delta = take_signed(unit);
    record.time_ms = take_signed(unit);
    record.has_key = take_optional(unit, &record.key);
    record.has_value = take_optional(unit, &record.value);
    const u8 *start = unit->at;
    u64 count = take_length(unit);
    for (u64 n = 0; n < 2 * count && !*unit->failed; n++) take_string(unit);
    end_array(unit, count);
    record.headers = since(unit, start);
    return record;
}

static bool is_link_batch(Text raw) {
    bool failed = false;
    Reader unit = reader_of(raw, &failed);
    u64 range_count = take_length(&unit);
    for (u64 range = 0; range < range_count && !failed; range++) {
        for (int n = 0; n < 3; n++) take_number(&unit);
        u64 count = take_length(&unit);
        for (u64 n = 0; n < count && !failed; n++) take_record(&unit);
        end_array(&unit, count);
    }
    end_array(&unit, range_count);
    end_reading(&unit);
    return !failed;
}

static Text take_deltas(Reader *event) {
    const u8 *start = event->at;
    u64 count = take_length(event);
    for (u64 n = 0; n < count && !*event->failed; n++) {
        take_string(event);
        take_number(event);
        switch (take_count(event, 5)) {
        case 0: break;
        case 1: take_number(event); break;
        case 2: take(event, 8); break;
        case 4: take(event, 1); break;
        default: take_string(event);
        }
    }
    end_array(event, count);
    return since(event, start);
}

static Change take_change(Reader *event, int form) {
    Change change;
    change.change_id = take_string(event);
    const u8 *start = event->at;
    for (int n = 0; n < 3; n++) take_string(event);
    take_number(event);
    bool has_document = take_count(event, 1);
    change.name = since(event, start);
    if (change.name.size > NAME_BYTES_MAX) fail(event);
    change.text = has_document ? take_string(event) : take_deltas(event);
    if (has_document) take_up_to(event, 0);
    change.base_version = (change.has_base = take_count(event, 1)) ? take_signed(event) : 0;
    change.stamp = (change.has_stamp = take_count(event, 1)) ? take_signed(event) : 0;
    start = event->at;
    take_string(event);
    if (take_count(event, 1)) take_string(event);
    if (form == CHANGE_WITH_SEEN || form == BATCH_WITH_SEEN) {
        u64 count = take_length(event);
        for (u64 n = 0; n < count && !*event->failed; n++) take_string(event), take_number(event);
        end_array(event, count);
    }
    change.tail = since(event, start);
    return change;
}

/* Returns a value's form; `last` is then the last of its changes. */
static int form_of(Text value, const u8 *event_headers, Change *last) {
    bool failed = false;
    Reader event = reader_of(value, &failed);
    Text header = take(&event, HEADER_BYTES);
    int form = CHANGE;
    while (!equal(header, (Text){event_headers + (form - CHANGE) * HEADER_BYTES, HEADER_BYTES}))
        if (++form > BATCH_WITH_SEEN) return OPAQUE;
    u64 count = form >= BATCH ? (take_string(&event), take_length(&event)) : 1;
    for (u64 n = 0; n < count && !failed; n++) *last = take_change(&event, form);
    end_array(&event, form >= BATCH ? count : 0);
    end_reading(&event);
    return failed ? OPAQUE : form;
}

static Text opaque_name(Text key, Text value, Buffer *name) {
    Text entity = key;
    bool is_put = false;
    if (byte_at(value, 0) == '{') {
        i64 label = find_needle(value.at, 0, value.size, (const u8 *)"\"entity\"");
        size_t at = label < 0 ? value.size : (size_t)label + NEEDLE_BYTES;
        for (int n = 0; n < 4 && (byte_at(value, at) == ' ' || byte_at(value, at) == ':'); n++)
            at++;
        bool is_quoted = byte_at(value, at++) == '"';
        const u8 *end = is_quoted ? memchr(value.at + at, '"', value.size - at) : NULL;
        if (end) entity = (Text){value.at + at, end - value.at - at};
        is_put = find_needle(value.at, 0, value.size, (const u8 *)"\"document\"") >= 0;
    }
    name->size = 0;
    put_string(name, (Text){entity.at, LEAST(entity.size, NAME_BYTES_MAX / 2)});
    put_byte(name, is_put);
    return text_of(name);
}

/* reference.py */

enum { STRUCTURE, EDITS, TEXTS, TIMES, ENTITY_HIGH, NUMBERS, ENTITY_LOW, HEXES, COLUMNS };
enum { NO_KEY, ENTITY_KEY, OTHER_KEY };
enum { ID, TAIL, KEY, HEADERS, PRODUCER, NAME, FIELDS };
enum { FIELD_BYTES_MAX = 1024, PARTITION_SLOTS = 256, COUNTER_MASK = 0xFFFF };
enum { RAW, VALUE, OWN_NAME, OWN_TEXT, SCRATCH, BUFFERS }; /* of a job, beside its columns */

typedef struct {
    PyObject_HEAD
    bool is_unusable; /* it failed, or another thread is at work */
    u8 event_headers[EVENT_HEADERS * HEADER_BYTES];
    u8 fields[FIELDS][FIELD_BYTES_MAX];
    size_t field_sizes[FIELDS];
    u64 next_offsets[PARTITION_SLOTS], time_ms, stamp, size_after_unit;
    u32 number;
    Cache cache;
} End;

typedef struct {
    End *end;
    bool failed;
    size_t raw_size;
    Buffer out[COLUMNS], buffers[BUFFERS];
    Reader in[COLUMNS];
} Job;

static Text last_field(const End *end, int field) {
    return (Text){end->fields[field], end->field_sizes[field]};
}

static void keep_field(End *end, int field, Text content) {
    end->field_sizes[field] = content.size <= FIELD_BYTES_MAX ? content.size : 0;
    memcpy(end->fields[field], content.at, end->field_sizes[field]);
}

static void write_field(Job *job, int field, Text content) {
    Buffer *out = job->out;
    ScriptWriter script = {out + STRUCTURE, out + TIMES, out + TEXTS, out + HEXES};
    write_edits(last_field(job->end, field), content, &script);
    keep_field(job->end, field, content);
}

static void write_entity(Job *job, Text name, Text text) {
    Cache *cache = &job->end->cache;
    Buffer *out = job->out;
    u32 number = number_of(cache, name);
    Text old;
    if (number == NONE) {
        put_number(out + ENTITY_HIGH, 0);
        write_field(job, NAME, name);
        u32 template = template_for(text);
        put_number(out + STRUCTURE, cache->templates[template].at ? template : 0);
        old = template_text(cache, template);
    } else {
        u32 step = (number + cache->count - job->end->number % cache->count) % cache->count;
        put_number(out + ENTITY_HIGH, 1 + (step >> 8));
        put_byte(out + ENTITY_LOW, step);
        job->end->number = number;
        old = last_text(cache, number, job->buffers + SCRATCH);
    }
    write_edits(old, text, &(ScriptWriter){out + EDITS, out + NUMBERS, out + TEXTS, out + HEXES});
    keep(cache, number, name, text, job->buffers + SCRATCH);
}

static void write_stamp(Job *job, u64 stamp) {
    u64 elapsed_ms = (stamp >> 16) - (job->end->stamp >> 16);
    put_signed(job->out + TIMES, elapsed_ms);
    put_number(job->out + TIMES, (elapsed_ms ? stamp : stamp - job->end->stamp) & COUNTER_MASK);
}

static void write_change(Job *job, Change change) {
    write_field(job, ID, change.change_id);
    write_entity(job, change.name, change.text);
    put_number(job->out + STRUCTURE, change.has_base << 1 | change.has_stamp);
    if (change.has_stamp) write_stamp(job, change.stamp), job->end->stamp = change.stamp;
    if (change.has_base) write_stamp(job, change.base_version);
    write_field(job, TAIL, change.tail);
}

static Text entity_in(Text name, bool *failed) {
    Reader reader = reader_of(name, failed);
    return take_string(&reader);
}

static void write_record(Job *job, Record record) {
    Buffer *structure = job->out + STRUCTURE;
    put_signed(job->out + TIMES, record.time_ms - job->end->time_ms);
    job->end->time_ms = record.time_ms;
    Change change = {.name = EMPTY};
    int form = NO_VALUE;
    if (record.has_value) form = form_of(record.value, job->end->event_headers, &change);
    Text name = form == OPAQUE ? opaque_name(record.key, record.value, job->buffers + OWN_NAME)
                : form < BATCH ? change.name
                               : EMPTY;
    int key_form = record.has_key ? OTHER_KEY : NO_KEY;
    if (record.has_key && name.size && equal(record.key, entity_in(name, &job->failed)))
        key_form = ENTITY_KEY;
    put_number(structure, form << 2 | key_form);
    if (form == OPAQUE) {
        write_entity(job, name, record.value);
    } else if (form >= BATCH) {
        Reader event = reader_of(record.value, &job->failed);
        take(&event, HEADER_BYTES);
        write_field(job, PRODUCER, take_string(&event));
        u64 count = take_length(&event);
        put_number(structure, count);
        while (count-- && !job->failed) write_change(job, take_change(&event, form));
    } else if (form != NO_VALUE) {
        write_change(job, change);
    }
    if (key_form == OTHER_KEY) write_field(job, KEY, record.key);
    write_field(job, HEADERS, record.headers);
}

static void write_unit(Job *job, Text raw) {
    Reader unit = reader_of(raw, &job->failed);
    Buffer *structure = job->out + STRUCTURE;
    u64 range_count = take_length(&unit);
    put_number(structure, range_count);
    while (range_count-- && !job->failed) {
        u64 partition = take_signed(&unit), from_offset = take_signed(&unit);
        u64 to_offset = take_signed(&unit), count = take_length(&unit), expected = 0;
        u64 *next_offset = job->end->next_offsets + partition % PARTITION_SLOTS;
        put_signed(structure, partition);
        put_signed(structure, from_offset - *next_offset);
        put_number(structure, count);
        put_signed(structure, to_offset - from_offset - count);
        *next_offset = to_offset;
        for (u64 n = 0; n < count && !job->failed; n++) {
            Record record = take_record(&unit);
            put_signed(structure, record.offset_delta - expected);
            expected = record.offset_delta + 1;
            write_record(job, record);
        }
        end_array(&unit, count);
    }
}

/* The result lasts until the buffer is used again. */
static Text read_field(Job *job, int field, int buffer) {
    Reader *in = job->in;
    ScriptReader script = {in + STRUCTURE, in + TIMES, in + TEXTS, in + HEXES};
    size_t size_max = field == NAME ? NAME_BYTES_MAX : job->raw_size;
    Text last = last_field(job->end, field);
    Text content = read_edits(last, &script, size_max, job->buffers + buffer);
    keep_field(job->end, field, content);
    return content;
}

static Text read_entity(Job *job, Text *name) {
    Cache *cache = &job->end->cache;
    Reader *in = job->in;
    u32 number = NONE;
    u64 high = take_up_to(in + ENTITY_HIGH, (cache->count + 0xFF) >> 8);
    Text old;
    if (high) {
        u64 step = (high - 1) << 8 | *take(in + ENTITY_LOW, 1).at;
        number = job->end->number = (job->end->number + step) % cache->count;
        job->buffers[OWN_NAME].size = 0;
        put(job->buffers + OWN_NAME, name_of(cache->entries + number));
        *name = text_of(job->buffers + OWN_NAME);
        old = last_text(cache, number, job->buffers + SCRATCH);
    } else {
        *name = read_field(job, NAME, OWN_NAME);
        old = template_text(cache, take_up_to(in + STRUCTURE, TEMPLATES));
    }
    ScriptReader script = {in + EDITS, in + NUMBERS, in + TEXTS, in + HEXES};
    Text text = read_edits(old, &script, job->raw_size, job->buffers + OWN_TEXT);
    keep(cache, number, *name, text, job->buffers + SCRATCH);
    return text;
}

static u64 read_stamp(Job *job) {
    u64 elapsed_ms = take_signed(job->in + TIMES), last = job->end->stamp;
    u64 counter = take_up_to(job->in + TIMES, COUNTER_MASK);
    if (!elapsed_ms) counter = (counter + last) & COUNTER_MASK;
    return ((last >> 16) + elapsed_ms) << 16 | counter;
}

static Text read_change(Job *job, Buffer *value) {
    put_string(value, read_field(job, ID, SCRATCH));
    Text name, text = read_entity(job, &name);
    put(value, name);
    if (name.size && name.at[name.size - 1] == 2) put_string(value, text), put_byte(value, 0);
    else put(value, text);
    u64 flags = take_up_to(job->in + STRUCTURE, 3), has_base = flags >> 1, has_stamp = flags & 1;
    if (has_stamp) job->end->stamp = read_stamp(job);
    put_signed(value, has_base);
    if (has_base) put_signed(value, read_stamp(job));
    put_signed(value, has_stamp);
    if (has_stamp) put_signed(value, job->end->stamp);
    put(value, read_field(job, TAIL, SCRATCH));
    job->failed |= value->size > job->raw_size;
    return name;
}

static void read_record(Job *job, Buffer *raw) {
    Buffer *value = job->buffers + VALUE;
    put_signed(raw, job->end->time_ms += take_signed(job->in + TIMES));
    int forms = take_up_to(job->in + STRUCTURE, BATCH_WITH_SEEN << 2 | OTHER_KEY);
    int form = forms >> 2, key_form = forms & 3;
    Text name = EMPTY;
    value->size = 0;
    if (form >= CHANGE)
        put(value, (Text){job->end->event_headers + (form - CHANGE) * HEADER_BYTES, HEADER_BYTES});
    if (form == OPAQUE) {
        put(value, read_entity(job, &name));
    } else if (form >= BATCH) {
        put_string(value, read_field(job, PRODUCER, SCRATCH));
        u64 count = take_up_to(job->in + STRUCTURE, job->raw_size);
        put_signed(value, count);
        for (u64 n = 0; n < count && !job->failed; n++) read_change(job, value);
        if (count) put_byte(value, 0);
    } else if (form != NO_VALUE) {
        name = read_change(job, value);
    }
    put_signed(raw, key_form != NO_KEY);
    if (key_form == OTHER_KEY) put_string(raw, read_field(job, KEY, SCRATCH));
    else if (key_form != NO_KEY) put_string(raw, entity_in(name, &job->failed));
    put_signed(raw, form != NO_VALUE);
    if (form != NO_VALUE) put_string(raw, text_of(value));
    put(raw, read_field(job, HEADERS, SCRATCH));
    job->failed |= raw->size > job->raw_size;
}

static void read_unit(Job *job) {
    Reader *structure = job->in + STRUCTURE;
    Buffer *raw = job->buffers + RAW;
    grow(raw, job->raw_size);
    u64 range_count = take_up_to(structure, job->raw_size);
    put_signed(raw, range_count);
    for (u64 range = 0; range < range_count && !job->failed; range++) {
        u64 partition = take_signed(structure), offset_delta = -1;
        u64 *next_offset = job->end->next_offsets + partition % PARTITION_SLOTS;
        u64 from_offset = *next_offset + take_signed(structure);
        u64 count = take_up_to(structure, job->raw_size);
        *next_offset = from_offset + count + take_signed(structure);
        put_signed(raw, partition), put_signed(raw, from_offset);
        put_signed(raw, *next_offset), put_signed(raw, count);
        for (u64 n = 0; n < count && !job->failed; n++) {
            put_signed(raw, offset_delta += 1 + take_signed(structure));
            read_record(job, raw);
        }
        if (count) put_byte(raw, 0);
        job->failed |= raw->size > job->raw_size;
    }
    if (range_count) put_byte(raw, 0);
    for (int column = 0; column < COLUMNS; column++) end_reading(job->in + column);
    job->failed |= raw->size != job->raw_size;
}

/* Python */

/* Getting the interpreter's lock back can take 5 ms, which is longer than a smaller unit does. */
enum { UNLOCKED_BYTES_MIN = 1 << 20 };

static bool bytes_as_text(PyObject *bytes, Text *text) {
    char *at;
    Py_ssize_t size;
    if (PyBytes_AsStringAndSize(bytes, &at, &size)) return false;
    *text = (Text){(const u8 *)at, size};
    return true;
}

static PyObject *bytes_of(const Buffer *buffer) {
    return PyBytes_FromStringAndSize((const char *)text_of(buffer).at, buffer->size);
}

/* Encodes `raw`, or decodes if it is NULL. Returns false with an exception set. */
static bool run(Job *job, const Text *raw, Py_ssize_t budget) {
    End *end = job->end;
    if (end->is_unusable || budget < 0 || job->raw_size > UNIT_BYTES_MAX) {
        PyErr_SetString(PyExc_ValueError, "this end has failed or is busy, or a size is wrong");
        return false;
    }
    for (int n = 0; n < COLUMNS; n++) job->out[n].failed = &job->failed;
    for (int n = 0; n < BUFFERS; n++) job->buffers[n].failed = &job->failed;
    end->is_unusable = true;
    PyThreadState *thread = job->raw_size >= UNLOCKED_BYTES_MIN ? PyEval_SaveThread() : NULL;
    limit(&end->cache, budget);
    if (raw) write_unit(job, *raw);
    else read_unit(job);
    if (thread) PyEval_RestoreThread(thread);
    end->is_unusable = job->failed;
    end->size_after_unit = end->cache.size;
    if (job->failed && raw) PyErr_NoMemory();
    else if (job->failed) PyErr_SetString(PyExc_ValueError, "its columns do not fit together");
    return !job->failed;
}

static PyObject *finish(Job *job, PyObject *result) {
    for (int n = 0; n < COLUMNS; n++) free(job->out[n].start);
    for (int n = 0; n < BUFFERS; n++) free(job->buffers[n].start);
    return result;
}

static PyObject *encode(PyObject *self, PyObject *args) {
    PyObject *bytes;
    Py_ssize_t budget;
    Text raw;
    if (!PyArg_ParseTuple(args, "Sn", &bytes, &budget)) return NULL;
    if (!bytes_as_text(bytes, &raw)) return NULL;
    if (!is_link_batch(raw)) return Py_NewRef(Py_None);
    Job job = {.end = (End *)self, .raw_size = raw.size};
    PyObject *columns = run(&job, &raw, budget) ? PyTuple_New(COLUMNS) : NULL;
    for (int n = 0; columns && n < COLUMNS; n++) {
        PyObject *column = bytes_of(job.out + n);
        if (!column || PyTuple_SetItem(columns, n, column)) Py_CLEAR(columns);
    }
    return finish(&job, columns);
}

static PyObject *decode(PyObject *self, PyObject *args) {
    PyObject *columns;
    Py_ssize_t budget, raw_size;
    if (!PyArg_ParseTuple(args, "O!nn", &PyTuple_Type, &columns, &budget, &raw_size)) return NULL;
    Job job = {.end = (End *)self, .raw_size = raw_size};
    for (int n = 0; n < COLUMNS; n++) {
        PyObject *bytes = PyTuple_GetItem(columns, n);
        Text column;
        if (!bytes || !bytes_as_text(bytes, &column)) return NULL;
        job.in[n] = reader_of(column, &job.failed);
    }
    return finish(&job, run(&job, NULL, budget) ? bytes_of(job.buffers + RAW) : NULL);
}

static PyObject *size_bytes(PyObject *self, PyObject *unused) {
    return PyLong_FromUnsignedLongLong(((End *)self)->size_after_unit);
}

/* Returns NULL with an exception set if the cache must not be touched. */
static Cache *cache_of(PyObject *self) {
    if (!((End *)self)->is_unusable) return &((End *)self)->cache;
    PyErr_SetString(PyExc_ValueError, "this end has failed or is busy");
    return NULL;
}

static PyObject *step_count(PyObject *self, PyObject *unused) {
    Cache *cache = cache_of(self);
    return cache ? PyLong_FromUnsignedLongLong(cache->journal.step_count) : NULL;
}

static PyObject *confirm(PyObject *self, PyObject *args) {
    long long count, size_max;
    Cache *cache = PyArg_ParseTuple(args, "LL", &count, &size_max) ? cache_of(self) : NULL;
    if (!cache) return NULL;
    trim_journal(&cache->journal, count < 0 ? 0 : count, size_max < 0 ? 0 : size_max);
    return PyLong_FromUnsignedLongLong(cache->journal.size);
}

static PyObject *rewind_end(PyObject *self, PyObject *args) {
    long long count;
    Cache *cache = PyArg_ParseTuple(args, "L", &count) ? cache_of(self) : NULL;
    if (!cache) return NULL;
    bool is_rewound = count >= 0 && rewind_cache(cache, count);
    ((End *)self)->size_after_unit = cache->size;
    return PyBool_FromLong(is_rewound);
}

static PyObject *names(PyObject *self, PyObject *unused) {
    PyObject *list = PyList_New(0); /* first: it may run the collector, and so other threads */
    Cache *cache = list ? cache_of(self) : NULL;
    if (!cache) Py_CLEAR(list);
    for (u32 number = 0; list && number < cache->count + TEMPLATES; number++) {
        Text name = number < cache->count ? name_of(cache->entries + number)
                                          : source_name(cache, number - cache->count + 1);
        PyObject *bytes = PyBytes_FromStringAndSize((const char *)name.at, name.size);
        if (!bytes || PyList_Append(list, bytes)) Py_CLEAR(list);
        Py_XDECREF(bytes);
    }
    return list;
}

static PyObject *sweep(PyObject *self, PyObject *args) {
    PyObject *bytes;
    Py_ssize_t budget;
    Text kept;
    if (!PyArg_ParseTuple(args, "Sn", &bytes, &budget)) return NULL;
    if (!bytes_as_text(bytes, &kept) || !cache_of(self)) return NULL;
    End *end = (End *)self;
    Job job = {.end = end, .failed = budget < 0};
    for (int n = 0; n < BUFFERS; n++) job.buffers[n].failed = &job.failed;
    end->is_unusable = true;
    PyThreadState *thread = PyEval_SaveThread();
    sweep_cache(&end->cache, kept, budget, job.buffers + OWN_TEXT, job.buffers + SCRATCH);
    PyEval_RestoreThread(thread);
    memset(end->fields, 0, sizeof end->fields);
    memset(end->field_sizes, 0, sizeof end->field_sizes);
    memset(end->next_offsets, 0, sizeof end->next_offsets);
    end->time_ms = end->stamp = end->number = 0;
    end->is_unusable = job.failed;
    end->size_after_unit = end->cache.size;
    if (job.failed) PyErr_SetString(PyExc_ValueError, "it has not one bit for each name");
    return finish(&job, job.failed ? NULL : Py_NewRef(Py_None));
}

static PyObject *new_end(PyTypeObject *type, PyObject *args, bool has_index) {
    PyObject *bytes;
    Text headers;
    if (!PyArg_ParseTuple(args, "S", &bytes) || !bytes_as_text(bytes, &headers)) return NULL;
    if (headers.size != EVENT_HEADERS * HEADER_BYTES)
        return PyErr_Format(PyExc_ValueError, "give %d event headers", EVENT_HEADERS);
    End *end = (End *)PyType_GenericAlloc(type, 0);
    if (!end) return NULL;
    memcpy(end->event_headers, headers.at, headers.size);
    end->cache.has_index = has_index;
    return (PyObject *)end;
}

static PyObject *new_encoder(PyTypeObject *type, PyObject *args, PyObject *keywords) {
    return new_end(type, args, true);
}

static PyObject *new_decoder(PyTypeObject *type, PyObject *args, PyObject *keywords) {
    return new_end(type, args, false);
}

static void free_end(PyObject *self) {
    Cache *cache = &((End *)self)->cache;
    PyObject *type = (PyObject *)Py_TYPE(self);
    cache->has_index = false;
    limit(cache, 0);
    trim_journal(&cache->journal, 0, 0);
    free(cache->journal.steps);
    free(cache->entries);
    free(cache->buckets);
    PyObject_Free(self);
    Py_DECREF(type);
}

static PyMethodDef encoder_methods[] = {
    {"encode", encode, METH_VARARGS, NULL},
    {"confirm", confirm, METH_VARARGS, NULL},
    {"rewind", rewind_end, METH_VARARGS, NULL},
    {"names", names, METH_NOARGS, NULL},
    {"sweep", sweep, METH_VARARGS, NULL},
    {"step_count", step_count, METH_NOARGS, NULL},
    {"size_bytes", size_bytes, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyMethodDef decoder_methods[] = {
    {"decode", decode, METH_VARARGS, NULL},
    {"names", names, METH_NOARGS, NULL},
    {"sweep", sweep, METH_VARARGS, NULL},
    {"step_count", step_count, METH_NOARGS, NULL},
    {"size_bytes", size_bytes, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static int add_type(PyObject *module, const char *name, newfunc create, PyMethodDef *methods) {
    PyType_Slot slots[] = {
        {Py_tp_new, create}, {Py_tp_dealloc, free_end}, {Py_tp_methods, methods}, {0, NULL}};
    PyType_Spec spec = {name, sizeof(End), 0, Py_TPFLAGS_DEFAULT, slots};
    PyObject *type = PyType_FromSpec(&spec);
    int result = type ? PyModule_AddType(module, (PyTypeObject *)type) : -1;
    Py_XDECREF(type);
    return result;
}

static int add_types(PyObject *module) {
    if (!hash_seed) { /* once: a cache may be in use when the library is loaded again */
        PyObject *text = PyUnicode_FromString("keyed");
        if (!text) return -1;
        hash_seed = (u64)PyObject_Hash(text) | 1;
        Py_DECREF(text);
        prepare_tables();
    }
    if (add_type(module, "compiled.Encoder", new_encoder, encoder_methods)) return -1;
    return add_type(module, "compiled.Decoder", new_decoder, decoder_methods);
}

static PyModuleDef_Slot module_slots[] = {{Py_mod_exec, add_types}, {0, NULL}};
static PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, .m_name = "compiled", .m_slots = module_slots};

PyMODINIT_FUNC PyInit_compiled(void) { return PyModuleDef_Init(&definition); }
