// Implements the benchmark filter with cJSON and simdjson for comparison with the engine.
//
// Each implementation finds one field, compares it and counts the matching bytes. cJSON parses the whole event.
// simdjson On-Demand stops reading after the field.
#include <cstdlib>
#include <cstring>
#include <string>
#include <string_view>
#include <vector>

#include <cjson/cJSON.h>
#include <simdjson.h>

namespace
{
struct Line { // Must have the same layout as struct text.
    const char *data;
    size_t length;
};
struct Lines {
    const Line *first;
    size_t count;
    const Line *begin() const
    {
        return first;
    }
    const Line *end() const
    {
        return first + count;
    }
};
struct Totals {
    size_t matches = 0, bytes = 0;
};
struct Filter {
    std::vector<std::string> path;
    double above = 0;
    std::string equal; // If not empty, the field must equal this string and `above` is ignored.
};

Totals run_cjson(const Lines &lines, const Filter &filter)
{
    Totals totals;
    for (const Line &line : lines) {
        cJSON *tree = cJSON_ParseWithLength(line.data, line.length);
        const cJSON *at = tree;
        for (const std::string &name : filter.path) at = cJSON_GetObjectItemCaseSensitive(at, name.c_str());
        bool is_match = filter.equal.empty() ? cJSON_IsNumber(at) && at->valuedouble > filter.above
                                             : cJSON_IsString(at) && filter.equal == at->valuestring;
        if (is_match) totals.matches++, totals.bytes += line.length;
        cJSON_Delete(tree);
    }
    return totals;
}

bool matches(simdjson::ondemand::value value, const Filter &filter)
{
    if (filter.equal.empty()) {
        double number;
        return value.get_double().get(number) == simdjson::SUCCESS && number > filter.above;
    }
    std::string_view text;
    return value.get_string().get(text) == simdjson::SUCCESS && text == filter.equal;
}

// All lines are in one padded buffer, so simdjson can parse them without copying.
Totals run_simdjson(simdjson::ondemand::parser &parser, const Lines &lines, const Filter &filter)
{
    Totals totals;
    for (const Line &line : lines) {
        simdjson::padded_string_view view(line.data, line.length, line.length + simdjson::SIMDJSON_PADDING);
        simdjson::ondemand::document document;
        simdjson::ondemand::value value;
        if (parser.iterate(view).get(document) != simdjson::SUCCESS) continue;
        if (document.find_field_unordered(filter.path[0]).get(value) != simdjson::SUCCESS) continue;
        bool is_found = true;
        for (size_t i = 1; i < filter.path.size() && is_found; i++)
            is_found = value.find_field_unordered(filter.path[i]).get(value) == simdjson::SUCCESS;
        if (is_found && matches(value, filter)) totals.matches++, totals.bytes += line.length;
    }
    return totals;
}

struct Peers {
    Filter filter;
    simdjson::ondemand::parser parser;
};
} // namespace

// Entry points for engine_bench.c. The last line must be followed by SIMDJSON_PADDING readable bytes.
extern "C" {
void *peers_open(const char *path, const char *comparison, const char *operand)
{
    auto *peers = new Peers;
    std::string names(path);
    for (char *name = std::strtok(names.data(), "."); name != nullptr; name = std::strtok(nullptr, "."))
        peers->filter.path.push_back(name);
    if (std::strcmp(comparison, "equal") == 0)
        peers->filter.equal = operand;
    else
        peers->filter.above = std::atof(operand);
    return peers;
}

size_t peers_run(void *peers, int is_cjson, const Line *lines, size_t count)
{
    auto *p = static_cast<Peers *>(peers);
    Lines all{lines, count};
    return is_cjson ? run_cjson(all, p->filter).matches : run_simdjson(p->parser, all, p->filter).matches;
}
}
