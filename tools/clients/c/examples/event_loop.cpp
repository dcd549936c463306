// Many requests in flight, driven by an epoll loop that could also serve other descriptors. It is C++17.
//
//     c++ event_loop.cpp $(pkg-config --cflags --libs dkc) && DKC_ENDPOINTS=db1 ./a.out

#include <dkc.h>
#include <sys/epoll.h>
#include <unistd.h>

#include <cerrno>
#include <functional>
#include <iostream>
#include <memory>
#include <stdexcept>
#include <string>
#include <string_view>
#include <system_error>
#include <unordered_map>

namespace {

// Owns a client, and calls a handler with each result.
class Counters {
public:
    using Handler = std::function<void(const dkc_result &)>;

    Counters() {
        dkc_options options{};
        options.size = sizeof options;
        options.requests_max = 64;
        dkc_client *client = nullptr;
        const int32_t status = dkc_open(&options, &client);
        client_.reset(client);
        if (status != DKC_OK) fail();
    }

    int fd() {
        const int descriptor = dkc_fd(client_.get());
        if (descriptor < 0) fail();
        return descriptor;
    }

    // Returns false if too many requests are pending.
    bool try_increment(std::string_view key, int64_t delta, Handler handler) {
        const auto end = static_cast<uint32_t>(key.size());
        const dkc_batch batch{sizeof batch, 1, key.data(), &end, &delta};
        // The requests of one pass through the loop are sent together, by on_readable().
        dkc_request request{};
        request.size = sizeof request;
        request.flags = DKC_MORE_PER_CONNECTION;
        const int32_t status = dkc_increment(client_.get(), &batch, &request, next_tag_);
        if (status == DKC_FULL) return false;
        if (status != DKC_OK) fail();
        handlers_.emplace(next_tag_++, std::move(handler));
        return true;
    }

    // Call this when fd() is readable. It never waits.
    void on_readable() {
        while (const dkc_result *result = dkc_next(client_.get(), 0)) {
            handlers_.extract(result->tag).mapped()(*result);
        }
    }

private:
    [[noreturn]] void fail() const { throw std::runtime_error(dkc_error(client_.get())->text); }

    std::unique_ptr<dkc_client, decltype(&dkc_close)> client_{nullptr, dkc_close};
    std::unordered_map<uint64_t, Handler> handlers_;
    uint64_t next_tag_ = 0;
};

void check(int result, const char *call) {
    if (result < 0 && errno != EINTR) throw std::system_error(errno, std::generic_category(), call);
}

void count_events(int total) {
    Counters counters;
    const int loop = epoll_create1(EPOLL_CLOEXEC);
    check(loop, "epoll_create1");
    epoll_event event{};
    event.events = EPOLLIN;
    check(epoll_ctl(loop, EPOLL_CTL_ADD, counters.fd(), &event), "epoll_ctl");

    int submitted = 0, counted = 0;
    const auto on_result = [&counted](const dkc_result &result) {
        if (result.status != DKC_OK) throw std::runtime_error(result.text);
        counted++;
    };
    while (counted < total) {
        while (submitted < total && counters.try_increment("event:" + std::to_string(submitted % 10), 1, on_result)) {
            submitted++;
        }
        check(epoll_wait(loop, &event, 1, -1), "epoll_wait");
        counters.on_readable();
    }
    close(loop);
    std::cout << counted << " events were counted\n";
}

} // namespace

int main() {
    try {
        count_events(200);
    } catch (const std::exception &error) {
        std::cerr << "event_loop: " << error.what() << '\n';
        return 1;
    }
}
