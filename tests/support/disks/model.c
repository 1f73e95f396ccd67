/* A model of a hard disk with one head, which serves an image as a FUSE file for a loop device.
 *
 * Usage: model FUSE IMAGE CONTROL, which are file descriptors. It ends when the file is released.
 *
 * - A seek takes 0.5 ms + 7 ms * sqrt(distance / size), and half a rotation at 7,200 rpm.
 * - Bytes are transferred at 150 MB/s, and an idle head reads ahead.
 * - The nearest waiting read or cached write goes next, unless a read has waited for 0.5 s.
 * - Writes are acknowledged from a volatile cache. A flush empties it, which takes at least a
 *   rotation if anything was written.
 * - While the disk limps, each read and each such flush takes a random time longer.
 *
 * It has no zones, no shingling and no torn requests, and a bad sector fails without retries.
 * It is written in C so that it leaves the processor to the store that is being measured.
 */
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/fuse.h>
#include <math.h>
#include <poll.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define BYTES_PER_SECOND 150e6
#define ROTATION_SECONDS (60.0 / 7200)
#define SETTLE_SECONDS 0.0005
#define STROKE_SECONDS 0.007
#define STARVED_SECONDS 0.5
#define POLL_SECONDS 0.5
#define SECTOR_BYTES 4096
#define CACHE_BYTES (32 << 20)
#define CACHE_WRITES 256
#define READ_AHEAD_BYTES (2 << 20)
#define QUEUE_DEPTH 32
#define MAX_REQUEST_BYTES (1 << 20)
#define MAX_JOBS 8192
#define MAX_DEFECTS 1024

/* The memory that is shared with the test. model.py has the same types, and explains the fields. */
enum defect_kind { GONE, UNREADABLE, UNWRITABLE, CORRUPT, UNPROVISIONED };

struct defect {
    int64_t start, end, kind, hits, pattern_bytes;
    char pattern[32];
};

struct control {
    double slowness, limp_seconds, stall_until, cut_at, busy_seconds;
    int64_t seeks, ignores_flushes, is_off, lost_writes, defect_count;
    struct defect defects[MAX_DEFECTS];
};

/* A read or a write that waits for the head. */
struct job {
    uint64_t request; /* 0 once it is answered */
    int64_t offset, length;
    bool is_write;
    double since;
};

/* The bytes that an unflushed write has replaced. */
struct undo {
    struct undo *older;
    int64_t offset, length;
    char data[];
};

static volatile struct control *control;
static int fuse, image;
static int64_t image_bytes;

static struct job jobs[MAX_JOBS]; /* in the order of their arrival */
static int job_count;

static struct {
    struct job job; /* the current or the last one */
    bool is_working;
    int64_t position;
    double free_at;
} head;

static struct {
    int64_t bytes, writes;
    bool is_dirty;
    struct undo *undo;
    uint64_t flush_request; /* the block layer sends one flush at a time */
    double flush_since;
} cache;

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void reply(uint64_t request, int error, void *data, size_t length) {
    struct fuse_out_header header = {sizeof header + length, -error, request};
    struct iovec parts[] = {{&header, sizeof header}, {data, length}};
    if (writev(fuse, parts, 2) < 0 && errno != ENOENT) err(1, "reply");
}

/* The medium */

static void read_image(char *data, int64_t offset, int64_t length) {
    if (pread(image, data, length, offset) != length) err(1, "read of the image");
}

/* Stores zeros as holes, so that the image takes little memory. */
static void write_image(const char *data, int64_t offset, int64_t length) {
    if (data[0] == 0 && memcmp(data, data + 1, length - 1) == 0) {
        int mode = FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE;
        if (fallocate(image, mode, offset, length) < 0) err(1, "hole in the image");
    } else if (pwrite(image, data, length, offset) != length) {
        err(1, "write to the image");
    }
}

static bool touches(const struct job *job, volatile struct defect *defect) {
    return defect->start < job->offset + job->length && job->offset < defect->end;
}

static bool has_pattern(const struct job *job, const char *data, volatile struct defect *defect) {
    return memmem(data, job->length, (const char *)defect->pattern, defect->pattern_bytes);
}

/* Counts a hit for each defect of a kind that affects the job, and returns whether there is one. */
static bool hit_defects(const struct job *job, const char *data, enum defect_kind kind) {
    bool is_hit = false;
    for (int i = 0; i < control->defect_count; i++) {
        volatile struct defect *defect = &control->defects[i];
        if (defect->kind == kind && touches(job, defect) && has_pattern(job, data, defect)) {
            defect->hits++;
            is_hit = true;
        }
    }
    return is_hit;
}

/* Applies a write. Like a real disk, the model remaps a bad sector when it is written. */
static void store(const struct job *job, const char *data) {
    if (control->cut_at) {
        struct undo *undo = malloc(sizeof *undo + job->length);
        if (!undo) err(1, "malloc");
        *undo = (struct undo){cache.undo, job->offset, job->length};
        read_image(undo->data, job->offset, job->length);
        cache.undo = undo;
    }
    write_image(data, job->offset, job->length);
    cache.is_dirty = true;
    for (int i = 0; i < control->defect_count; i++) {
        volatile struct defect *defect = &control->defects[i];
        bool is_bad_sector = (defect->kind == UNREADABLE || defect->kind == CORRUPT) &&
                             defect->end - defect->start == SECTOR_BYTES;
        if (is_bad_sector && touches(job, defect)) defect->kind = GONE;
    }
}

/* Makes the unflushed writes final. Without power, a random half of them is lost. */
static void settle_writes(void) {
    while (cache.undo) {
        struct undo *undo = cache.undo;
        if (control->is_off && rand() % 2) {
            write_image(undo->data, undo->offset, undo->length);
            control->lost_writes++;
        }
        cache.undo = undo->older;
        free(undo);
    }
}

static void answer(struct job *job) {
    static char data[MAX_REQUEST_BYTES];
    if (control->is_off) {
        reply(job->request, EIO, NULL, 0);
    } else if (job->is_write) {
        struct fuse_write_out written = {.size = job->length};
        reply(job->request, 0, &written, sizeof written);
    } else {
        read_image(data, job->offset, job->length);
        hit_defects(job, data, CORRUPT);
        if (hit_defects(job, data, UNREADABLE)) reply(job->request, EIO, NULL, 0);
        else reply(job->request, 0, data, job->length);
    }
    job->request = 0;
}

/* The head */

static double seek_seconds(int64_t target) {
    double distance = (double)llabs(target - head.position) / image_bytes;
    return SETTLE_SECONDS + STROKE_SECONDS * sqrt(distance) + ROTATION_SECONDS / 2;
}

static double draw_limp_seconds(void) {
    return control->limp_seconds * (0.1 + 0.9 * drand48());
}

/* The head passes over a short gap instead of seeking. */
static double reach_seconds(int64_t target) {
    if (target < head.position) return seek_seconds(target);
    return fmin((target - head.position) / BYTES_PER_SECOND, seek_seconds(target));
}

/* Returns where the head must go for a job. The sectors that it has just read are still buffered. */
static int64_t target_of(const struct job *job) {
    bool is_buffered = !job->is_write && !head.job.is_write && head.job.offset <= job->offset &&
                       job->offset < head.position;
    return is_buffered ? head.position : job->offset;
}

static int choose_job(double start) {
    int best = 0, reads = 0;
    double least = INFINITY;
    for (int i = 0; i < job_count && jobs[i].since <= start; i++) {
        if (!jobs[i].is_write) {
            if (++reads > QUEUE_DEPTH) continue;
            bool is_starved = start - jobs[i].since > STARVED_SECONDS * control->slowness;
            if (is_starved && target_of(&jobs[best]) != head.position) return i;
        }
        double seconds = reach_seconds(target_of(&jobs[i]));
        if (seconds < least) {
            least = seconds;
            best = i;
        }
    }
    return best;
}

/* A job starts when the last one was due to end, so that late wake-ups do not add up. */
static void begin_job(void) {
    double start = fmax(fmax(head.free_at, jobs[0].since), control->stall_until);
    int chosen = choose_job(start);
    struct job job = jobs[chosen];
    job_count--;
    memmove(&jobs[chosen], &jobs[chosen + 1], (job_count - chosen) * sizeof job);

    int64_t target = target_of(&job), end = job.offset + job.length;
    bool seeks = reach_seconds(target) >= seek_seconds(target);
    double transfer = fmax(0, end - target) / BYTES_PER_SECOND;
    double seconds = (reach_seconds(target) + transfer) * control->slowness;
    if (!job.is_write) seconds += draw_limp_seconds();
    control->busy_seconds += seconds;
    control->seeks += seeks;
    if (!seeks && !job.is_write && !head.job.is_write) {
        double read_ahead = READ_AHEAD_BYTES / BYTES_PER_SECOND * control->slowness;
        seconds -= fmin(start - head.free_at, read_ahead);
    }
    head.job = job;
    head.is_working = true;
    head.position = end;
    head.free_at = start + fmax(0, seconds);
}

static void end_job(void) {
    head.is_working = false;
    if (head.job.request) {
        answer(&head.job);
    } else {
        cache.bytes -= head.job.length;
        cache.writes--;
    }
}

/* The write cache */

static void acknowledge_writes(void) {
    for (int i = 0; i < job_count; i++) {
        if (cache.bytes >= CACHE_BYTES || cache.writes >= CACHE_WRITES) return;
        if (jobs[i].is_write && jobs[i].request) {
            cache.bytes += jobs[i].length;
            cache.writes++;
            answer(&jobs[i]);
        }
    }
}

static void begin_flush(void) {
    double start = fmax(head.free_at, cache.flush_since);
    head.free_at = fmax(start, cache.flush_since + ROTATION_SECONDS * control->slowness);
    head.free_at += draw_limp_seconds();
    control->busy_seconds += head.free_at - start;
    cache.is_dirty = false;
}

static void end_flush(void) {
    if (!control->ignores_flushes) settle_writes();
    reply(cache.flush_request, control->is_off ? EIO : 0, NULL, 0);
    cache.flush_request = 0;
}

/* Does all that is due, and returns the seconds until more is. */
static double advance(void) {
    for (;;) {
        if (control->cut_at && now() >= control->cut_at) {
            control->is_off = true;
            settle_writes();
        }
        acknowledge_writes();
        double left = head.free_at - now();
        if (left > 0) return fmin(left, POLL_SECONDS);
        if (head.is_working) end_job();
        else if (job_count) begin_job();
        else if (!cache.flush_request) return POLL_SECONDS;
        else if (cache.is_dirty) begin_flush();
        else end_flush();
    }
}

/* FUSE */

static void receive(const struct fuse_in_header *header) {
    uint64_t request = header->unique;
    switch (header->opcode) {
    case FUSE_INIT: {
        struct fuse_init_out init = {
            .major = 7,
            .minor = 31,
            .flags = FUSE_ASYNC_READ | FUSE_ASYNC_DIO | FUSE_BIG_WRITES | FUSE_MAX_PAGES,
            .max_background = 256,
            .congestion_threshold = 256,
            .max_write = MAX_REQUEST_BYTES,
            .max_pages = MAX_REQUEST_BYTES / getpagesize(),
        };
        reply(request, 0, &init, sizeof init);
        break;
    }
    case FUSE_GETATTR:
    case FUSE_SETATTR: {
        struct fuse_attr_out attributes = {
            .attr_valid = 1 << 20,
            .attr = {.ino = 1, .size = image_bytes, .mode = S_IFREG | 0600, .nlink = 1},
        };
        reply(request, 0, &attributes, sizeof attributes);
        break;
    }
    case FUSE_OPEN:
        reply(request, 0, &(struct fuse_open_out){0}, sizeof(struct fuse_open_out));
        break;
    case FUSE_READ: {
        const struct fuse_read_in *in = (const void *)(header + 1);
        jobs[job_count++] = (struct job){request, in->offset, in->size, false, now()};
        break;
    }
    case FUSE_WRITE: {
        const struct fuse_write_in *in = (const void *)(header + 1);
        struct job job = {request, in->offset, in->size, true, now()};
        const char *data = (const char *)(in + 1);
        if (control->is_off || hit_defects(&job, data, UNWRITABLE)) {
            reply(request, EIO, NULL, 0);
        } else if (hit_defects(&job, data, UNPROVISIONED)) {
            reply(request, ENOSPC, NULL, 0);
        } else {
            store(&job, data);
            jobs[job_count++] = job;
        }
        break;
    }
    case FUSE_FSYNC:
        cache.flush_request = request;
        cache.flush_since = now();
        break;
    case FUSE_FORGET:
    case FUSE_BATCH_FORGET:
    case FUSE_INTERRUPT:
        break;
    default:
        reply(request, ENOSYS, NULL, 0);
    }
}

int main(int argc, char **argv) {
    static union {
        struct fuse_in_header header;
        char bytes[MAX_REQUEST_BYTES + FUSE_MIN_READ_BUFFER];
    } message;

    if (argc != 4) errx(2, "usage: model FUSE IMAGE CONTROL");
    fuse = atoi(argv[1]);
    image = atoi(argv[2]);
    image_bytes = lseek(image, 0, SEEK_END);
    control = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, atoi(argv[3]), 0);
    if (control == MAP_FAILED) err(1, "mmap");
    fcntl(fuse, F_SETFL, O_NONBLOCK);
    srand(getpid());
    for (;;) {
        while (job_count < MAX_JOBS) {
            if (read(fuse, &message, sizeof message) > 0) receive(&message.header);
            else if (errno == ENODEV) return 0;
            else break;
        }
        struct timespec timeout = {.tv_nsec = advance() * 1e9};
        ppoll(&(struct pollfd){.fd = fuse, .events = POLLIN}, 1, &timeout, NULL);
    }
}
