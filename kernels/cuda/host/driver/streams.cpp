// The calls for streams and events. A stream does its work only when something waits for it.
#include "driver.h"
#include <memory>

namespace driver {
namespace {
constexpr unsigned DISABLE_TIMING = 2;

// Every stream that has ever been created.
std::vector<Stream *> streams;

struct Event {
    bool has_timing;
    Stream *stream = nullptr;
    // The position in the stream after the last record, and the device's clock when the stream got there.
    u64 at = 0;
    std::shared_ptr<u64> clock_ps = nullptr;
};
} // namespace

void Stream::catch_up(u64 until) {
    while (done < until) {
        auto next = std::move(waiting.front());
        waiting.pop_front();
        done++;
        next();
    }
}

Result later(Stream *stream, std::function<void()> work) {
    if (!stream || stream->device != current) return INVALID_HANDLE;
    stream->waiting.push_back(std::move(work));
    return OK;
}

void catch_up(Device *device) {
    for (Stream *stream : streams)
        if (stream->device == device) stream->catch_up(stream->issued());
}

API cuStreamCreateWithPriority(Stream **stream, unsigned, int) {
    LOCKED;
    if (!current) return INVALID_CONTEXT;
    return streams.push_back(*stream = new Stream{current, {}}), OK;
}
API cuStreamDestroy_v2(Stream *stream) {
    LOCKED;
    stream->catch_up(stream->issued());
    // The stream is leaked because events may still refer to it. That is harmless in a short test.
    return OK;
}
API cuStreamSynchronize(Stream *stream) {
    LOCKED;
    if (!stream || stream->device != current) return INVALID_HANDLE;
    stream->catch_up(stream->issued());
    return synchronised(stream->device);
}
API cuStreamWaitEvent(Stream *stream, Event *event, unsigned) {
    LOCKED;
    return later(stream, [event = *event] {
        if (event.stream) event.stream->catch_up(event.at);
    });
}

API cuEventCreate(Event **event, unsigned flags) { return *event = new Event{!(flags & DISABLE_TIMING)}, OK; }
API cuEventDestroy_v2(Event *event) { return delete event, OK; }
API cuEventRecord(Event *event, Stream *stream) {
    LOCKED;
    auto clock_ps = std::make_shared<u64>();
    if (Result error = later(stream, [=] { *clock_ps = stream->device->clock_ps; })) return error;
    return *event = {event->has_timing, stream, stream->issued(), clock_ps}, OK;
}
API cuEventSynchronize(Event *event) {
    LOCKED;
    if (!event->stream) return OK;
    event->stream->catch_up(event->at);
    return synchronised(event->stream->device);
}
API cuEventElapsedTime(float *ms, Event *start, Event *end) {
    LOCKED;
    if (!start->stream || !end->stream || !start->has_timing || !end->has_timing || start->stream->device != end->stream->device)
        return INVALID_HANDLE;
    if (start->stream->done < start->at || end->stream->done < end->at) return NOT_READY;
    return *ms = s64(*end->clock_ps - *start->clock_ps) * 1e-9, OK;
}
} // namespace driver
