// A customer's plan, a team's cap, and a hold on both that is released unless it is settled. It is C++17.
//
//     c++ metering.cpp $(pkg-config --cflags --libs dkc) && DKC_ENDPOINTS=db1 ./a.out

#include <dkc.h>

#include <chrono>
#include <iostream>
#include <memory>
#include <stdexcept>
#include <string>
#include <vector>

namespace {

struct OverQuota : std::runtime_error {
    using std::runtime_error::runtime_error;
};

// Waits for the only pending request. A refusal by a limit is a result, and any other failure throws.
const dkc_result &wait_for(dkc_client *client, int32_t submitted) {
    const dkc_result *result = submitted == DKC_OK ? nullptr : dkc_error(client);
    while (result == nullptr) result = dkc_next(client, -1);
    if (result->status != DKC_OK && result->code != DKC_CODE_OUT_OF_BOUNDS) throw std::runtime_error(result->text);
    return *result;
}

dkc_request request_in(const char *namespace_name) {
    dkc_request request{};
    request.size = sizeof request;
    request.namespace_name = namespace_name;
    return request;
}

void set_limit(dkc_client *client, const std::string &key, int64_t limit) {
    const auto end = static_cast<uint32_t>(key.size());
    const dkc_batch batch{sizeof batch, 1, key.data(), &end, &limit};
    const dkc_request request = request_in("model-tokens:limits");
    wait_for(client, dkc_set(client, &batch, &request, 0));
}

// Holds an estimate on all keys, or throws. The first key is the customer.
class Hold {
public:
    Hold(dkc_client *client, const std::vector<std::string> &keys, std::string id, uint64_t started, int64_t estimate)
        : client_(client), key_(keys.at(0)), id_(std::move(id)) {
        for (size_t i = 1; i < keys.size(); i++) ends_.push_back(static_cast<uint32_t>((linked_ += keys[i]).size()));
        also_ = {sizeof also_, static_cast<uint32_t>(ends_.size()), linked_.data(), ends_.data(), nullptr};
        hold_ = {sizeof hold_, 0, "model-tokens", started, &also_, key_.data(), key_.size(), id_.data(), id_.size()};

        dkc_request request = request_in(nullptr);
        request.ttl_ms = 300'000;
        const dkc_result &result = wait_for(client_, dkc_reserve_hold(client_, &hold_, estimate, &request, 0));
        if (result.status != DKC_OK) {
            const std::string &key = keys.at(result.key_indexes != nullptr ? result.key_indexes[0] : 0);
            throw OverQuota(key + " is limited to " + std::to_string(result.maximum));
        }
        is_held_ = result.states[0] == DKC_STATE_HELD;
    }

    // `hold_` points into this object.
    Hold(const Hold &) = delete;
    Hold &operator=(const Hold &) = delete;

    // If the release fails, the hold expires by itself.
    ~Hold() {
        if (!is_held_ || dkc_release_hold(client_, &hold_, nullptr, 0) != DKC_OK) return;
        while (dkc_next(client_, -1) == nullptr) continue;
    }

    // False if the id was already counted.
    explicit operator bool() const { return is_held_; }

    int64_t settle(int64_t amount) {
        is_held_ = false;
        return wait_for(client_, dkc_settle_hold(client_, &hold_, amount, nullptr, 0)).counts[0];
    }

private:
    dkc_client *client_;
    std::string key_, id_, linked_;
    std::vector<uint32_t> ends_;
    dkc_also also_{};
    dkc_hold hold_{};
    bool is_held_ = false;
};

void meter(dkc_client *client) {
    dkc_request create = request_in("model-tokens");
    create.flags = DKC_METERED | DKC_EXIST_OK;
    wait_for(client, dkc_create_calendar_namespace(client, DKC_MONTH, nullptr, DKC_DEFAULT_RETENTION, &create, 0));

    // Each run is a new customer.
    const auto now = std::chrono::system_clock::now().time_since_epoch();
    const auto started = static_cast<uint64_t>(std::chrono::duration_cast<std::chrono::seconds>(now).count());
    const std::string customer = "customer-" + std::to_string(now.count()), team = customer + "/team:red";
    set_limit(client, customer, 700);
    set_limit(client, team, 650);

    // The first call is abandoned, which frees its estimate for the second. The third is a redelivery.
    if (!Hold(client, {customer, team}, "r1", started, 600)) throw std::logic_error("r1 is not held");
    if (Hold hold{client, {customer, team}, "r2", started, 600}) std::cout << hold.settle(412) << " tokens were used\n";
    if (Hold(client, {customer, team}, "r2", started, 600)) throw std::logic_error("r2 is held again");
    try {
        const Hold hold(client, {customer, team}, "r3", started, 250);
        throw std::logic_error("r3 exceeds the team's cap");
    } catch (const OverQuota &refusal) {
        if (refusal.what() != team + " is limited to 650") throw;
        std::cout << refusal.what() << '\n';
    }
}

} // namespace

int main() {
    dkc_client *opened = nullptr;
    const int32_t status = dkc_open(nullptr, &opened);
    const std::unique_ptr<dkc_client, decltype(&dkc_close)> client(opened, dkc_close);
    try {
        if (status != DKC_OK) throw std::runtime_error(dkc_error(opened)->text);
        meter(opened);
    } catch (const std::exception &error) {
        std::cerr << "metering: " << error.what() << '\n';
        return 1;
    }
}
