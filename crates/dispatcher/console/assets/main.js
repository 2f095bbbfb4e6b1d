// Starts the console's scripts. Pages are complete without them, except for job output, uploads and buttons.

import { startActions } from "./actions.js";
import { showCarriedNotice } from "./dom.js";
import { startForms } from "./forms.js";
import { startRefresh } from "./live.js";
import { startOutput } from "./output.js";

showCarriedNotice();
startActions();
startForms();
startOutput();
startRefresh();
