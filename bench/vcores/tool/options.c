#include "options.h"

#include "pub_tool_options.h"

#define DEFAULT(name, default_value) .name = default_value,
Options options = {NUMERIC_OPTIONS(DEFAULT)};

Bool options_parse(const HChar *argument) {
#define PARSE(name, default_value) \
    if (VG_INT_CLO(argument, "--" #name, options.name)) return True;
    NUMERIC_OPTIONS(PARSE)
    return VG_STR_CLO(argument, "--load", options.load);
}
